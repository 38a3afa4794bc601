"""Checks that leases end neither early nor late on a leader with an apply backlog (LSE-20).

One lease is abandoned: its revocation must be in the leader's log within its TTL and `LATE_S`.
Another is renewed in time: it must not expire.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from jepsen.simulator.checks import Checks
from kvstore.pb import rpc_pb2
from kvstore.server.apply.applier import Response
from kvstore.server.apply.operations import Pieces
from kvstore.server.lease import encoding
from kvstore.server.mvcc.steps import Steps
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind, encode
from kvstore.testing.simulation.machines.loop import Loop, Violation
from kvstore.testing.simulation.machines.node import Node

LATE_S: Final = 1.0
"""How long after its TTL a lease may remain unrevoked, at the default heartbeat interval."""
ENTRY_S: Final = (0.06, 0.2)
"""Range of the CPU time of one slow entry."""
ABANDONED: Final = -1
RENEWED: Final = -2
"""Lease ids that no client uses."""
_SLOW: Final = rpc_pb2.DeleteRangeRequest(key=b"slow").SerializeToString()


def check_lease_bounds(loop: Loop, checks: Checks) -> None:
    """Raise Violation if a bound is broken. The cluster must be healed.

    The check is skipped if a grant is refused, or if the leader or the voters change meanwhile.
    """
    members = [node for node in checks.members() if node.serves_all]
    leader = next((node for node in members if node.lessor.is_primary), None)
    if leader is None:
        return
    before = len(checks.leaders), checks.voters_since
    ttl = leader.min_ttl_s
    slower = leader.around.slower
    if not _grant(leader, ttl):
        return
    renewer = loop.random.choice(members)
    entry_s = slower * loop.random.uniform(*ENTRY_S)
    deadline = loop.now + ttl + slower * LATE_S
    with backlog(leader, int((deadline - loop.now) / entry_s) + 2, entry_s):
        while loop.now < deadline:
            renewer.aio.deliver(lambda: _renew(renewer))
            loop.run_until(min(loop.now + ttl / 3, deadline))
    still_leads = leader.up and leader.lessor.is_primary and renewer in checks.members()
    if not still_leads or before != (len(checks.leaders), checks.voters_since):
        return
    if not _is_revoked(leader, ABANDONED):
        raise Violation(f"{leader.name} has not proposed to revoke an expired lease")
    if _is_revoked(leader, RENEWED):
        raise Violation(f"{leader.name} revokes a lease that {renewer.name} renewed in time")
    checks.count("lease bounds checked")


def _grant(leader: Node, ttl: int) -> bool:
    results: list[Result] = []
    for lease in (ABANDONED, RENEWED):
        request = rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl)
        leader.propose(Kind.LEASE_GRANT, request.SerializeToString(), results.append)
    leader.loop.run_until(leader.loop.now + ttl, lambda: len(results) == 2)
    return sum(isinstance(result, bytes) for result in results) == 2


def _renew(node: Node) -> None:
    node.parts.services.lease._renewals.begin([RENEWED], lambda outcome: None)


def _is_revoked(leader: Node, lease: int) -> bool:
    """Return whether a lease is gone, or its revocation waits in the leader's log."""
    if not leader.lessor.exists(lease):
        return True
    log = leader.member.raft.log
    expiry = encode(Kind.LEASE_EXPIRE, encoding.encode_expiry(lease, leader.lessor.grant_of(lease)))
    unapplied = log.slice(log.applied_index + 1, log.last_index + 1, sys.maxsize)
    return any(data == expiry for _, _, data in unapplied)


@contextmanager
def backlog(node: Node, entries: int, entry_s: float) -> Iterator[None]:
    """Propose entries, each of which keeps this member's process busy for `entry_s`."""
    handlers = node.member.machine.handlers
    process = node.process
    processor = node.processor
    delete = handlers[Kind.DELETE_RANGE]

    def slow_delete(body: bytes, answered: bool) -> Response | Steps[Pieces]:
        process.paused_until = max(process.paused_until, node.loop.now) + entry_s
        processor.slow_step(entry_s)
        return delete(body, answered)

    handlers[Kind.DELETE_RANGE] = slow_delete
    for _ in range(entries):
        node.propose(Kind.DELETE_RANGE, _SLOW, lambda result: None)
    try:
        yield
    finally:
        handlers[Kind.DELETE_RANGE] = delete
