"""The health checks of a member: /health, /livez, /readyz.

They read through the store or the log as a client would, but without permission checks: a probe has
no user.
"""

from collections.abc import Mapping

from kvstore.api.errors import EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.apply.alarms import Alarms
from kvstore.server.apply.operations import range_body_steps
from kvstore.server.client_port.http import Handler
from kvstore.server.services.core import Core
from kvstore.server.services.exposition import Value
from kvstore.server.services.probes import Check, ProbeCounts, probe_routes
from kvstore.server.storage.errors import StorageError

_ONE_KEY = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", limit=1, keys_only=True)


class HealthChecks:
    def __init__(self, core: Core, alarms: Alarms) -> None:
        self._core = core
        self._alarms = alarms
        self._succeeded = 0
        self._failed = 0
        self._counts = ProbeCounts()

    async def health(self, excluded: frozenset[str], serializable: bool) -> tuple[bool, str]:
        """Run the checks of /health: alarms, leader, disk, a read, in this order (HTP-02).

        Args:
            excluded: names of alarms to ignore.
            serializable: check only this member: no leader needed, a local read.

        Returns:
            (healthy, reason); the reason is empty when healthy.
        """
        reason = await self._find_problem(excluded, serializable)
        if reason:
            self._failed += 1
        else:
            self._succeeded += 1
        return not reason, reason

    async def _find_problem(self, excluded: frozenset[str], serializable: bool) -> str:
        for _, alarm in self._alarms.active():
            name = rpc_pb2.AlarmType.Name(alarm)
            if name not in excluded:
                return f"ALARM {name}"
        if not serializable and not await self._core.finds_leader():
            return "RAFT NO LEADER"
        # A read would succeed while the disks of a majority hang, because nothing new is committed.
        if not serializable and self._core.member.log_stall.is_stalled:
            return "LOG WRITE STALLED"
        failure = await self._local_read() if serializable else await self._quorum_read()
        return f"RANGE ERROR:{failure}" if failure else ""

    def probe_routes(self) -> dict[str, Handler]:
        """Return the routes of /livez and /readyz (HTP-03)."""
        live: dict[str, Check] = {"serializable_read": self._local_read}
        ready: dict[str, Check] = {
            "data_corruption": self._no_corruption,
            "serializable_read": self._local_read,
            "linearizable_read": self._quorum_read,
            "non_learner": self._check_voter,
        }
        return {
            **probe_routes("livez", live, self._counts),
            **probe_routes("readyz", ready, self._counts),
        }

    def metrics(self) -> Mapping[str, Value]:
        return {
            "etcd_server_health_success": self._succeeded,
            "etcd_server_health_failures": self._failed,
            "etcd_server_healthcheck": self._counts.last,
            "etcd_server_healthchecks_total": self._counts.results,
        }

    async def _local_read(self) -> str:
        try:
            for _ in range_body_steps(self._core.store, _ONE_KEY):
                pass
        except EtcdError as error:
            return error.message
        except StorageError as error:
            return str(error)
        return ""

    async def _quorum_read(self) -> str:
        try:
            await self._core.read_index()
        except EtcdError as error:
            return error.message
        return await self._local_read()

    async def _no_corruption(self) -> str:
        return "alarm activated: CORRUPT" if self._alarms.active(rpc_pb2.CORRUPT) else ""

    async def _check_voter(self) -> str:
        return "not supported for learner" if self._core.member.raft.is_learner else ""
