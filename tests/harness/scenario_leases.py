"""Grants, renewals and revocations of leases in a `Scenario`."""

from collections.abc import Iterable

from kvstore.api.errors import Status
from kvstore.pb import rpc_pb2
from kvstore.server.lease.lessor import RENEW_EXPIRED
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.node import (
    Node,
)
from kvstore.testing.simulation.machines.rpc import Exchange
from tests.harness.scenario import Scenario

LONG_S = 600

MIN_TTL_S = 2
"""The shortest TTL that a simulated member grants."""


def grant(scenario: Scenario, lease_id: int, ttl: int = LONG_S) -> None:
    responses: list[Result] = []
    body = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl).SerializeToString()
    scenario.leader.member.propose(Kind.LEASE_GRANT, body, responses.append)
    scenario.until(lambda: bool(responses))
    assert isinstance(responses[0], bytes)


def revoke(scenario: Scenario, lease_id: int) -> None:
    """Propose the revocation of a lease; what follows in the log comes after it."""
    body = rpc_pb2.LeaseRevokeRequest(ID=lease_id).SerializeToString()
    scenario.leader.member.propose(Kind.LEASE_REVOKE, body, lambda result: None)


def renew(node: Node, lease_id: int) -> list[int | Status]:
    """Ask for a renewal, and again while the leader says so; the list gets its response."""
    responses: list[int | Status] = []

    def done(result: list[int] | Status) -> None:
        if result == [RENEW_EXPIRED]:
            node.lease_keeper.renew([lease_id], done)
        else:
            responses.extend(result if isinstance(result, list) else [result])

    node.lease_keeper.renew([lease_id], done)
    return responses


PATH = "/etcdserverpb.Lease/LeaseKeepAlive"


class KeepAlive:
    """One stream, as its client sees it."""

    def __init__(self, scenario: Scenario, node: Node) -> None:
        self.answers: list[tuple[int, int]] = []
        """(lease id, TTL), as they come."""
        self.ends: list[Status] = []
        loop = scenario.simulation.loop
        self.exchange = Exchange(
            loop, node, PATH, "client", on_message=self._answered, on_end=self.ends.append
        )

    def _answered(self, message: bytes) -> None:
        response = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
        self.answers.append((response.ID, response.TTL))

    def renew(self, leases: Iterable[int], *, last: int = 0) -> None:
        """Ask for renewals; `last` half-closes the stream with one more."""
        for lease in leases:
            self.exchange.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease).SerializeToString())
        if last:
            request = rpc_pb2.LeaseKeepAliveRequest(ID=last)
            self.exchange.send(request.SerializeToString(), last=True)


def grant_many(scenario: Scenario, count: int, ttl: int) -> range:
    """Grant leases in one go; their ids."""
    responses: list[object] = []
    ids = range(1, count + 1)
    for lease in ids:
        body = rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl).SerializeToString()
        scenario.leader.member.propose(Kind.LEASE_GRANT, body, responses.append)
    scenario.until(lambda: len(responses) == count)
    return ids
