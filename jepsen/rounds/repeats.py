"""Repeat a rare call on the healed cluster, if it has never succeeded.

A fault may send an RPC only once, and even kill the member before it answers. That must not leave
the RPC untested. A repetition may compact or change the leader, so the workloads must have ended.
"""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import grpc

from kvstore.api.rpcs import find_rpc
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.members import membership
from kvstore.cluster.processes.launch import NotInTime
from kvstore.nemesis.faults import changes

_KEY: Final = b"chaos/repeated"
_STATUS: Final = "Maintenance/Status"
_TTL_S: Final = 10
_TIMEOUT_S: Final = 20.0


def repeat(cluster: Cluster, rpc: str) -> None:
    """Send a valid request of one of `REPEATABLE`. The run's `CallLog` records the outcome."""
    with contextlib.suppress(grpc.RpcError, NotInTime):
        REPEATABLE[rpc](cluster)


def _call(rpc: str, cluster: Cluster, **fields: Any) -> Any:
    number = cluster.numbers[0] if rpc == _STATUS else cluster.leader()  # `leader` calls Status
    return cluster.admin.call(number, rpc, find_rpc(rpc).request(**fields), _TIMEOUT_S)


def _compact(cluster: Cluster) -> None:
    _call("KV/Compact", cluster, revision=_call("KV/Put", cluster, key=_KEY).header.revision)


def _revoke(cluster: Cluster) -> None:
    _call("Lease/LeaseRevoke", cluster, ID=_call("Lease/LeaseGrant", cluster, TTL=_TTL_S).ID)


def _move_leader(cluster: Cluster) -> None:
    leader = cluster.leader()
    voters = (number for number in cluster.numbers if not cluster.members[number].learner)
    target = next((number for number in voters if number != leader), leader)
    _call("Maintenance/MoveLeader", cluster, targetID=cluster.status(target).header.member_id)


def _add_and_remove(cluster: Cluster) -> None:
    """Add a learner that never starts, and remove it. It does not count towards the quorum."""
    spare = changes.spare_member(cluster)
    try:
        urls = [cluster.members[spare].peer_url]
        _call("Cluster/MemberAdd", cluster, peerURLs=urls, isLearner=True)
    finally:
        membership.unlist(cluster, spare, _TIMEOUT_S)


def _snapshot(cluster: Cluster) -> None:
    cluster.admin.metadata(cluster.leader())  # a stream cannot log in after a refusal
    for _ in _call("Maintenance/Snapshot", cluster):
        pass


_WITHOUT_FIELDS: Final = (
    _STATUS,
    "Maintenance/Alarm",
    "Maintenance/HashKV",
    "Maintenance/Defragment",
    "Cluster/MemberList",
    "Lease/LeaseLeases",
)
REPEATABLE: Final[dict[str, Callable[[Cluster], object]]] = {
    **{rpc: partial(_call, rpc) for rpc in _WITHOUT_FIELDS},
    **{rpc: partial(_call, rpc, key=_KEY) for rpc in ("KV/Range", "KV/Put", "KV/DeleteRange")},
    "Cluster/MemberAdd": _add_and_remove,
    "Cluster/MemberRemove": _add_and_remove,
    "KV/Compact": _compact,
    "Lease/LeaseRevoke": _revoke,
    "Maintenance/MoveLeader": _move_leader,
    "Maintenance/Snapshot": _snapshot,
}
"""The RPCs that faults send, except MemberPromote, which they repeat themselves."""
