"""Returns a used cluster to the state in which it started, through etcd's API alone.

Revisions and terms keep growing, and the history of earlier tests is compacted.
"""

from __future__ import annotations

import contextlib
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import grpc

from kvstore.api import errors
from kvstore.pb import rpc_pb2
from kvstore.testing import probes
from kvstore.testing.cluster import Cluster
from kvstore.testing.journal import Journal
from kvstore.testing.links import CLIENTS
from kvstore.testing.processes import START_S, MemberEnded, NotInTime
from kvstore.testing.rpc_errors import ignoring, retry

_ALL_KEYS: Final[dict[str, Any]] = {"key": b"\0", "range_end": b"\0"}
_REVOKES_IN_FLIGHT: Final = 16


class NotRestored(Exception):
    """The cluster must be replaced. The text says why."""


class Baseline:
    """The state of a cluster that has just started."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._root_password = cluster.root_password
        self._settings = self._read_settings()
        retry(self._read_cluster, START_S, "the cluster lists its members")

    def restore(self) -> None:
        """Heal the cluster and empty it. Raises NotRestored."""
        cluster = self.cluster
        if self._read_settings() != self._settings:
            raise NotRestored("its members or their settings were changed")
        try:
            self._heal()
            retry(self._empty, START_S, "the cluster is emptied")
        except grpc.RpcError as error:
            raise NotRestored(error.details()) from error
        except (MemberEnded, NotInTime, OSError) as error:
            raise NotRestored(str(error).partition("\n")[0]) from error
        cluster._journal = Journal(cluster.members)
        cluster._journal.record("healed and emptied after an earlier test")

    def _read_settings(self) -> object:
        cluster = self.cluster
        return cluster.links, [
            (cluster.command(i), m.process and m.process.args, dict(m.environment), m.removed)
            for i, m in enumerate(cluster.members)
        ]

    def _read_cluster(self) -> None:
        self._membership, self._auth = self._read_membership(), self._read_auth()

    def _read_membership(self) -> object:
        listed = self._call("Cluster/MemberList", rpc_pb2.MemberListRequest()).members
        return sorted((member.ID, list(member.peerURLs), member.isLearner) for member in listed)

    def _read_auth(self) -> object:
        """Return a value that changes with any user or role; None from etcd 3.4, which has none."""
        try:
            status = self._call("Auth/AuthStatus", rpc_pb2.AuthStatusRequest())
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                return None
            raise
        return status.enabled, status.authRevision

    def _heal(self) -> None:
        cluster = self.cluster
        if cluster.calls is not None:
            cluster.calls.reset()
        if cluster.to_clients:
            self._break_connections(CLIENTS)  # or healing would deliver requests that were held
        for number in cluster.numbers:
            if cluster.members[number].running:
                cluster.resume(number)
        cluster.start(wait=False)
        cluster.heal()
        if not all(probes.serves(cluster, number) for number in cluster.numbers):
            with contextlib.suppress(grpc.RpcError):
                self._check_membership()  # a voter that was added but never started
            self._break_connections()  # they may be half-open, or still hold delayed bytes
            cluster.wait_ready(*cluster.numbers)

    def _break_connections(self, dialer: int | None = None) -> None:
        if self.cluster.links is not None:
            for number in self.cluster.numbers:
                self.cluster.links.reset(number, dialer)

    def _check_membership(self) -> None:
        if self._read_membership() != self._membership:
            raise NotRestored("its membership was changed")

    def _empty(self) -> None:
        self._check_membership()
        alarms = self._call("Maintenance/Alarm", rpc_pb2.AlarmRequest()).alarms
        if any(alarm.alarm == rpc_pb2.CORRUPT for alarm in alarms):
            raise NotRestored("it has a CORRUPT alarm")
        self._restore_auth()
        # Through every member, so as to come after the writes that a fault held up in it.
        for number in self.cluster.numbers:
            deleted = self._call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(**_ALL_KEYS), number)
        leases = self._call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest(), number).leases
        with ThreadPoolExecutor(_REVOKES_IN_FLIGHT) as threads:
            list(threads.map(self._revoke, leases))
        revision = deleted.header.revision
        self._free_space(revision, alarms)
        # These reads also wait until every member has applied all of the above.
        for number in self.cluster.numbers:
            left = self._call("KV/Range", rpc_pb2.RangeRequest(key=b"health"), number)
            if left.header.revision != revision:
                raise NotRestored("a client of an earlier test is still writing to it")

    def _restore_auth(self) -> None:
        changed = self._auth is None or self._read_auth() != self._auth
        if changed:
            self._call("Auth/AuthDisable", rpc_pb2.AuthDisableRequest())
            for user in self._call("Auth/UserList", rpc_pb2.AuthUserListRequest()).users:
                self._call("Auth/UserDelete", rpc_pb2.AuthUserDeleteRequest(name=user))
            for role in self._call("Auth/RoleList", rpc_pb2.AuthRoleListRequest()).roles:
                self._call("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role=role))
        self.cluster.root_password = self._root_password
        if changed:
            self.cluster._admin.add_users(0, START_S)
            self.cluster.wait_ready()
            self._auth = self._read_auth()

    def _revoke(self, lease: rpc_pb2.LeaseStatus) -> None:
        with ignoring(errors.LEASE_NOT_FOUND):
            self._call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease.ID))

    def _free_space(self, revision: int, alarms: list[rpc_pb2.AlarmMember]) -> None:
        """Compact. Where the size of the database matters, defragment too and clear the alarms."""
        shrink = bool(alarms) or any("quota-backend-bytes" in flag for flag in self.cluster.flags)
        if revision > 1:
            with ignoring(errors.COMPACTED):
                request = rpc_pb2.CompactionRequest(revision=revision, physical=shrink)
                self._call("KV/Compact", request)
        if shrink:
            self.cluster.wait_ready()
            for number in self.cluster.numbers:
                self._call("Maintenance/Defragment", rpc_pb2.DefragmentRequest(), number)
        for alarm in alarms:
            off = rpc_pb2.AlarmRequest(
                action="DEACTIVATE", memberID=alarm.memberID, alarm="NOSPACE"
            )
            self._call("Maintenance/Alarm", off)

    def _call(self, rpc: str, request: Any, number: int = 0) -> Any:
        return self.cluster._admin.call(number, rpc, request)
