"""Fills the log, so that a member that is away needs a snapshot."""

import re
from collections.abc import Callable
from typing import Final

from kvstore.cluster.faults.injection import FaultMissed
from kvstore.cluster.members import probes
from kvstore.cluster.members.requests import flood
from kvstore.cluster.members.view import ClusterView
from kvstore.pb import rpc_pb2
from kvstore.system.clock import monotonic

MAX_LAG_S: Final = 120.0
_IN_FLIGHT: Final = 500
_CALL_S: Final = 10.0
_FILLER: Final = rpc_pb2.DeleteRangeRequest(key=b"filler", range_end=b"filler")
"""A request that takes an entry and changes nothing, because its range is empty."""


def outrun(cluster: ClusterView, members: set[int], find_leader: Callable[[], int]) -> None:
    """Write until none of the members has the entry that follows the present log."""
    next_index = log_index(cluster, find_leader(), "last") + 1
    deadline = monotonic() + MAX_LAG_S
    while any(log_index(cluster, member, "first") <= next_index for member in members):
        if monotonic() > deadline:
            raise FaultMissed(
                f"the members still have the entries after {MAX_LAG_S:g} s. Start them with a"
                " lower --snapshot-count and --snapshot-catchup-entries"
            )
        leader = find_leader()
        cluster.admin.call(leader, "KV/DeleteRange", _FILLER)  # logs in, or raises the error
        flood(cluster, leader, "KV/DeleteRange", [_FILLER] * _IN_FLIGHT, _CALL_S)


def log_index(cluster: ClusterView, number: int, end: str) -> int:
    page = probes.metrics(cluster, number, _CALL_S).decode()
    if found := re.search(rf"^kvstore_server_{end}_log_index (\S+)", page, re.MULTILINE):
        return int(float(found[1]))
    problem = "does not report where its log begins" if page else "does not answer"
    raise FaultMissed(f"{cluster.members[number].name} {problem}")
