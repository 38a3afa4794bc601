"""Faults that etcd's public API can cause. They need a leader, and root's password if any."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import grpc

from kvstore.api import errors
from kvstore.client import prefix_end
from kvstore.cluster.credentials.rpc_errors import ignoring, retry
from kvstore.cluster.faults.injection import FaultMissed, Injection
from kvstore.cluster.faults.targets import require_leader
from kvstore.cluster.processes.launch import START_S
from kvstore.pb import rpc_pb2

if TYPE_CHECKING:
    from kvstore.cluster.faults.backend import Backend


def expire_lease(self: Backend, *leases: int, prefix: str | bytes = "") -> Injection:
    """Expire leases now. Their keys are deleted, and attempts to renew the leases fail.

    Args:
        leases: the ids of the leases to expire. By default, all leases expire.
        prefix: expire only leases that have a key with this prefix.

    Raises FaultMissed if no lease matches, or if there is no leader.
    """
    if invalid := [lease for lease in leases if not isinstance(lease, int)]:
        raise ValueError(f"leases: {invalid[0]!r} is not an id; use prefix= to select by key")
    call = partial(self._admin.call, require_leader(self))
    chosen = {lease.ID for lease in call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest()).leases}
    if unknown := set(leases) - chosen:
        raise FaultMissed(f"there is no lease {min(unknown):016x}")
    chosen = set(leases) or chosen
    if prefix:
        key = prefix.encode(errors="surrogateescape") if isinstance(prefix, str) else prefix
        request = rpc_pb2.RangeRequest(key=key, range_end=prefix_end(key), keys_only=True)
        chosen &= {pair.lease for pair in call("KV/Range", request).kvs}
    hits = 0
    if chosen:  # registered first, so that a report shows it before its effects
        detail = f"{min(chosen):016x}"
        if len(chosen) > 1:
            detail += f" and {len(chosen) - 1:,} more"
        injection = self._injections.add(
            "expire-lease", [], detail, unit="lease", hits=lambda: hits
        )
    for lease in sorted(chosen):
        if revoke(call, lease):
            hits += 1
    if not hits:
        where = f" on a key with the prefix {prefix!r}" if prefix else ""
        raise FaultMissed(f"there is no lease{where}")
    return injection


def revoke(call: Callable[[str, Any], Any], lease: int) -> bool:
    """Revoke a lease through a member, and return whether it still existed."""
    with ignoring(errors.LEASE_NOT_FOUND):
        call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease))
        return True
    return False


def nospace(self: Backend) -> Injection:
    """Raise the NOSPACE alarm: puts and lease grants fail, while reads and deletes work."""
    leader = require_leader(self)
    member_id = self.status(leader, START_S).header.member_id

    def alarm(number: int, action: str, member: int = member_id) -> Any:
        request = rpc_pb2.AlarmRequest(action=action, memberID=member, alarm="NOSPACE")
        return self._admin.call(number, "Maintenance/Alarm", request).alarms

    def disarm() -> None:
        leader = self.leader()
        for each in alarm(leader, "GET", 0):
            alarm(leader, "DEACTIVATE", each.memberID)

    def undo() -> None:
        if sum(fault.name == "nospace" for fault in self.faults) == 1:  # the last one disarms all
            retry(disarm, START_S, "the NOSPACE alarm is disarmed")

    alarms: list[Any] = []
    register = partial(
        self._injections.add, "nospace", [], unit="alarm", hits=lambda: len(alarms), undo=undo
    )
    try:
        alarms += alarm(leader, "ACTIVATE")
    except grpc.RpcError as error:
        if error.code() in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE):
            register()  # the alarm may be raised all the same
        raise
    return register().wait(0)
