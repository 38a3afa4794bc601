"""The fault that makes a member need a snapshot."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from kvstore.client import Rpcs
from kvstore.cluster.faults.injection import FaultMissed, Injection, Target
from kvstore.cluster.faults.targets import require_leader
from kvstore.cluster.members import probes
from kvstore.pb import rpc_pb2
from kvstore.system.clock import monotonic

if TYPE_CHECKING:
    from kvstore.cluster.cluster import Cluster

MAX_LAG_S: Final = 120.0
_IN_FLIGHT: Final = 500
_CALL_S: Final = 10.0
_FILLER: Final = rpc_pb2.DeleteRangeRequest(key=b"filler", range_end=b"filler")
"""A request that takes an entry and changes nothing, because its range is empty."""


def lag(self: Cluster, number: Target) -> Injection:
    """Kill a member, and fill the log until it needs a snapshot. Healing starts it again.

    The entries delete the empty range ``filler..filler``, so they change neither keys nor the
    revision. By default, it takes about 15,000 of them, and several seconds. The fault gives up
    after two minutes.

    Args:
        number: the member.

    Raises FaultMissed if the other members are not a majority, or are not this cluster's own
    processes of kvstore.
    """
    [victim] = self.resolve(number)
    name = self.members[victim].name
    if not self.members[victim].running:
        raise FaultMissed(f"lag kills {name} itself, and it is down already: heal first")
    leader = require_leader(self)
    listed = self._admin.call(leader, "Cluster/MemberList", rpc_pb2.MemberListRequest()).members
    if len(listed) > len(self.numbers):  # one of them might keep the entries, and then lead
        raise FaultMissed("lag does not work on a cluster that other members have joined")
    others = {leader, *self.followers()} - {victim}
    if 2 * len(others) <= len(self.numbers):
        raise FaultMissed(f"lag needs a majority of members besides {name}")
    _log_index(self, min(others), "first")  # fail before the kill if the metric is missing
    injection = self.kill(victim)
    injection.detail = "until it needs a snapshot"
    try:
        _outrun(self, others)
    except BaseException:
        injection.heal()
        raise
    return injection


def _outrun(cluster: Cluster, members: set[int]) -> None:
    """Write until none of the members has the entry that follows the present log."""
    next_index = _log_index(cluster, require_leader(cluster), "last") + 1
    deadline = monotonic() + MAX_LAG_S
    while any(_log_index(cluster, member, "first") <= next_index for member in members):
        if monotonic() > deadline:
            raise FaultMissed(
                f"the members still have the entries after {MAX_LAG_S:g} s. Start them with a"
                " lower --snapshot-count and --snapshot-catchup-entries"
            )
        leader = require_leader(cluster)
        cluster._admin.call(leader, "KV/DeleteRange", _FILLER)  # logs in, or raises the error
        start = Rpcs(cluster.channel(leader))["KV/DeleteRange"].future
        metadata = cluster._admin.metadata(leader)
        for call in [start(_FILLER, _CALL_S, metadata) for _ in range(_IN_FLIGHT)]:
            call.exception()


def _log_index(cluster: Cluster, number: int, end: str) -> int:
    page = probes.metrics(cluster, number, _CALL_S).decode()
    if found := re.search(rf"^kvstore_server_{end}_log_index (\S+)", page, re.MULTILINE):
        return int(float(found[1]))
    problem = "does not report where its log begins" if page else "does not answer"
    raise FaultMissed(f"{cluster.members[number].name} {problem}")
