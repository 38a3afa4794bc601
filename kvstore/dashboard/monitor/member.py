"""Polls the state of one endpoint, without changing any data.

Three sources are combined, because each can be missing. Status may need root or a login, which
needs a leader. ``/metrics`` may be on another port. Only a read proves that the member serves,
and it needs no login for that: a member checks the user after the leader has confirmed the read.
"""

import asyncio
import contextlib
import re
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import Any, Final

from kvstore.api.errors import NOT_SUPPORTED_FOR_LEARNER
from kvstore.client import (
    AsyncClient,
    AuthenticationFailed,
    ClientError,
    Compacted,
    PermissionDenied,
)
from kvstore.client.endpoints import Endpoint
from kvstore.client.history import replay
from kvstore.client.settings import Settings
from kvstore.dashboard.monitor.metrics import Metrics, Scraper
from kvstore.dashboard.monitor.silence import TIMED_OUT, reason_of
from kvstore.dashboard.monitor.state import MemberState
from kvstore.pb import rpc_pb2

HEALTH_KEY: Final = b"health"
"""The key that ``etcdctl endpoint health`` reads."""
SCRAPE_S: Final = 3.0
"""Interval between scrapes of a healthy member. Each keeps it busy for milliseconds."""
SLOW_SHARE: Final = 0.1
"""Fraction of the timeout after which ``/metrics`` is scraped while the RPCs are still pending."""
_ALARM: Final = re.compile(r"(?:memberID:(\d+)\s+)?alarm:(\w+)")
_NOT_ON_LEARNER: Final = NOT_SUPPORTED_FOR_LEARNER.message.removeprefix("etcdserver: ")
_FSYNC: Final = "etcd_disk_wal_fsync_duration_seconds"


def url_of(endpoint: Endpoint, *, tls: bool) -> str:
    """Return an endpoint as etcdctl takes it."""
    secure = endpoint.secure or (tls and endpoint.secure is None)
    if endpoint.target.startswith("unix:"):
        return f"{'unixs' if secure else 'unix'}://{endpoint.target.removeprefix('unix:')}"
    return f"{'https' if secure else 'http'}://{endpoint.target}"


class MemberMonitor:
    """The connections to one endpoint, and its last responses.

    Attributes:
        state: None before the first response or timeout.
        members: the member list as this endpoint last gave it.
        members_are_fresh: whether `members` is from the same poll as `state`.
    """

    def __init__(
        self, endpoint: Endpoint, settings: Settings, timeout_s: float, *, may_log_in: bool
    ) -> None:
        self._withholds_login = bool(settings.user) and not may_log_in
        if self._withholds_login:
            settings = replace(settings, user="", password="")
        self.url = url_of(endpoint, tls=settings.tls is not None)
        connect = partial(
            AsyncClient,
            self.url,
            tls=settings.tls,
            timeout_s=timeout_s,
            dial_timeout_s=0,  # report a refused connection at once
            options=settings.options,
        )
        self._client = connect(user=settings.user, password=settings.password)
        self._anonymous = connect(user="", password="") if settings.user else None
        self._scraper = Scraper(endpoint, settings.tls, timeout_s)
        self._task: asyncio.Task[None] | None = None
        self._timeout_s = timeout_s
        self._metrics = Metrics()
        self._scraped_at = self._scrape_at = 0.0
        self._own_reads = self._term = 0
        self._rates: tuple[float | None, float | None] = (None, None)
        self._alarms: rpc_pb2.AlarmResponse | None = None
        self._alarms_at = 0.0
        self.state: MemberState | None = None
        self.members: list[rpc_pb2.Member] = []
        self.members_are_fresh = False

    def refresh(self) -> asyncio.Task[None]:
        """Poll the endpoint, unless a poll is still in progress."""
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._poll())
        return self._task

    def expire_metrics(self) -> None:
        """Let the next poll scrape the metrics."""
        self._scrape_at = 0.0

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
        await self._client.close()
        if self._anonymous is not None:
            await self._anonymous.close()
        await self._scraper.close()

    async def call(self, name: str, request: Any) -> Any:
        """Call a unary RPC, and leave it out of the reported read rate. Raises ClientError."""
        if name == "KV/Range":
            self._own_reads += 1
        return await self._client.call(name, request)

    async def changed_keys(self, after: int, until: int, most: int) -> list[bytes]:
        """Return up to `most` keys that changed between two revisions, as far as the member says.

        A compaction, a missing permission or a timeout shortens the list.
        """
        keys: dict[bytes, None] = {}
        with contextlib.suppress(ClientError, TimeoutError):
            async with asyncio.timeout(self._timeout_s):
                while after < until:
                    events = replay(self._client._connection, b"", after, until, prefix=True)
                    try:
                        async with contextlib.aclosing(events):
                            async for event in events:
                                keys[event.kv.key] = None
                                if len(keys) >= most:
                                    break
                        break
                    except Compacted as error:
                        after = max(error.compact_revision, after + 1)
        return list(keys)

    async def _poll(self) -> None:
        state = MemberState(endpoint=self.url)
        calls = asyncio.gather(
            self._read(state, self._client),
            self._try("Maintenance/Status", rpc_pb2.StatusRequest()),
            self._try("Cluster/MemberList", rpc_pb2.MemberListRequest()),
        )
        (_, status, members), early_metrics = await asyncio.gather(
            calls, self._scrape_if_slow(calls)
        )
        if state.serves and status and (not status.leader or status.raftTerm < state.term):
            # The read has waited for an election, so the status is outdated.
            status = await self._try("Maintenance/Status", rpc_pb2.StatusRequest())
        self._own_reads += 1
        login_may_be_the_cause = state.error in (TIMED_OUT, _NOT_ON_LEARNER)
        if login_may_be_the_cause and self._anonymous is not None:
            await asyncio.gather(self._read_without_login(state, self._anonymous), self._scrape())
        elif state.error == TIMED_OUT and status is None:
            self._metrics = early_metrics  # another scrape might only time out as well
        elif not state.serves or state.term != self._term or monotonic() >= self._scrape_at:
            self._term = state.term
            await self._scrape()
        take_metrics(state, self._metrics)
        state.reads_per_s, state.fsync_ms = self._rates if state.answers else (None, None)
        self.members_are_fresh = members is not None
        if members is not None:
            self.members = list(members.members)
            _take_header(state, members.header)
        if status is not None:
            _take_status(state, status)
        elif state.serves and not (state.alarms_known or state.login_error or state.learner):
            await self._list_alarms(state)
        if self._withholds_login and state.login_error:
            state.login_error = ""
            state.login_withheld = True
        if self.state is not None and not state.id:
            state.id = self.state.id
            state.cluster_id = self.state.cluster_id
        self.state = state

    async def _list_alarms(self, state: MemberState) -> None:
        """Call Alarm, for users who may not call Status. Cached: each call adds a log entry."""
        if self._alarms is None or monotonic() >= self._alarms_at + SCRAPE_S:
            self._alarms = await self._try("Maintenance/Alarm", rpc_pb2.AlarmRequest())
            self._alarms_at = monotonic()
        if self._alarms is not None:
            name = rpc_pb2.AlarmType.Name
            listed = self._alarms.alarms
            state.alarms = [(name(each.alarm), f"{each.memberID:x}") for each in listed]
            state.alarms_known = True

    async def _scrape_if_slow(self, calls: asyncio.Future[Any]) -> Metrics:
        """Scrape if the calls are slow: a member that waits for its cluster serves only metrics."""
        await asyncio.wait({calls}, timeout=self._timeout_s * SLOW_SHARE)
        return Metrics() if calls.done() else await self._scraper.scrape()

    async def _try(self, name: str, request: Any) -> Any:
        try:
            return await self.call(name, request)
        except ClientError:
            return None

    async def _read_without_login(self, state: MemberState, anonymous: AsyncClient) -> None:
        """Read anonymously, to learn whether the member or only the login has failed."""
        error, state.error = state.error, ""
        await self._read(state, anonymous)
        needs_login = bool(state.login_error)
        state.login_error = TIMED_OUT if needs_login and error == TIMED_OUT else ""

    async def _read(
        self, state: MemberState, client: AsyncClient, *, serializable: bool = False
    ) -> None:
        began = monotonic()
        try:
            response = await client.get(HEALTH_KEY, count_only=True, serializable=serializable)
            _take_header(state, response.header)
        except PermissionDenied:
            pass  # permissions are checked after the leader has confirmed the read
        except AuthenticationFailed as error:
            state.login_error = error.details()
        except ClientError as error:
            if error.details() == NOT_SUPPORTED_FOR_LEARNER.message and not serializable:
                return await self._read(state, client, serializable=True)
            state.error = reason_of(error)
            return None
        state.answers = state.serves = True
        state.read_ms = 1000 * (monotonic() - began)
        return None

    async def _scrape(self) -> None:
        before, self._metrics = self._metrics, await self._scraper.scrape()
        metrics = self._metrics
        now = monotonic()

        def growth(name: str) -> float | None:
            old = before.value(name)
            new = metrics.value(name)
            return None if old is None or new is None or new < old else new - old

        reads_per_s = fsync_ms = None
        if (ranges := growth("etcd_mvcc_range_total")) is not None:
            reads_per_s = max(ranges - self._own_reads, 0) / (now - self._scraped_at)
        seconds = growth(f"{_FSYNC}_sum")
        count = growth(f"{_FSYNC}_count")
        if not count:  # no recent fsync, so use the mean since the member's start
            seconds = metrics.value(f"{_FSYNC}_sum")
            count = metrics.value(f"{_FSYNC}_count")
        if count and seconds is not None:
            fsync_ms = 1000 * seconds / count
        self._rates = (reads_per_s, fsync_ms)
        self._scraped_at = now
        self._own_reads = 0
        self._scrape_at = now if reads_per_s is None else now + SCRAPE_S  # rates need two scrapes


def _take_header(state: MemberState, header: rpc_pb2.ResponseHeader) -> None:
    state.answers = True
    state.id = f"{header.member_id:x}"
    state.cluster_id = f"{header.cluster_id:x}"
    state.term = max(state.term, header.raft_term)
    state.revision = max(state.revision, header.revision)


def _take_status(state: MemberState, status: rpc_pb2.StatusResponse) -> None:
    _take_header(state, status.header)
    state.version = status.version
    state.term = status.raftTerm
    state.learner = status.isLearner
    state.claims_to_lead = status.leader == status.header.member_id
    state.leader = f"{status.leader:x}" if status.leader else ""
    state.has_leader = state.has_leader or bool(status.leader)
    state.commit_index = status.raftIndex
    state.applied_index = status.raftAppliedIndex
    state.db_bytes = status.dbSize
    state.db_in_use_bytes = status.dbSizeInUse
    state.quota_bytes = max(status.dbSizeQuota, 0) or state.quota_bytes
    alarms = _ALARM.findall(" ".join(status.errors))
    state.alarms = [(kind, f"{int(member or 0):x}") for member, kind in alarms]
    state.alarms_known = True


def take_metrics(state: MemberState, metrics: Metrics) -> None:
    """Fill in what a scrape says about a member."""

    def present(name: str) -> list[dict[str, str]]:
        return [labels for labels, value in metrics.series(name) if value]

    def integer(name: str) -> int | None:
        value = metrics.value(name)
        return None if value is None else int(value)

    for labels, _ in metrics.series("etcd_server_id"):
        state.answers = True
        state.id = labels.get("server_id", "")
        state.has_metrics = True
        if started_at := metrics.value("process_start_time_seconds"):
            state.uptime_s = max(metrics.taken_at - started_at, 0)
    state.claims_to_lead = bool(integer("etcd_server_is_leader"))
    if (has_leader := integer("etcd_server_has_leader")) is not None:
        state.has_leader = bool(has_leader)
    state.learner = bool(integer("etcd_server_is_learner"))
    state.commit_index = integer("etcd_server_proposals_committed_total")
    state.applied_index = integer("etcd_server_proposals_applied_total")
    state.last_log_term = integer("kvstore_server_last_log_term")
    state.last_log_index = integer("kvstore_server_last_log_index")
    state.others_serve = bool(integer("kvstore_server_others_serve"))
    state.log_stalled = bool(integer("kvstore_server_log_stalled"))
    state.watchers = integer("etcd_debugging_mvcc_watcher_total")
    state.keys = integer("etcd_debugging_mvcc_keys_total")
    state.is_kvstore = integer("kvstore_reads_refused_total") is not None
    if releases := present("kvstore_server_release"):
        state.release = releases[0].get("release", "")
    elif state.is_kvstore:
        state.release = "<0.13.0"
    elif present("etcd_server_go_version"):
        state.release = "etcd"
    for labels, left_s in metrics.series("kvstore_tls_certificate_expires_in_seconds"):
        state.certificates[labels.get("certificate", "")] = left_s
    state.db_bytes = integer("etcd_mvcc_db_total_size_in_bytes")
    state.quota_bytes = max(integer("etcd_server_quota_backend_bytes") or 0, 0) or None
    state.alarms_known = state.is_kvstore  # etcd 3.5 has no such metric
    for labels in present("etcd_debugging_server_alarms"):
        state.alarms.append((labels.get("alarm_type", ""), labels.get("server_id", "")))
    for labels, value in metrics.series("etcd_network_active_peers"):
        state.peers[labels.get("Remote", "")] = value > 0
    for labels in present("etcd_network_known_peers"):
        state.known_peers.append(labels.get("Remote", ""))
    for labels in present("kvstore_server_history"):
        state.history = labels.get("history", "")
    for labels in present("kvstore_server_member_waiting"):
        state.waiting.append((labels.get("server_id", ""), labels.get("reason", "")))
    for labels in present("kvstore_network_peer_unreachable"):
        state.unreachable_peers.append(labels.get("Remote", ""))
    for labels in present("kvstore_network_peer_refused"):
        state.refused_peers.append((labels.get("Remote", ""), labels.get("reason", "")))
