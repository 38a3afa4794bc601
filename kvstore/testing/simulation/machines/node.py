"""One member of the simulation: the server on modelled disk, time and network.

A crash loses all state except `disk` (the log), the backend's last commit, its `files` (received
snapshots) and its `identity_file`.
"""

import math
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, cast

from kvstore.api.errors import EtcdError, Status
from kvstore.server.auth.passwords import MIN_COST
from kvstore.server.bootstrap import datadir
from kvstore.server.client_port.listener import Listener
from kvstore.server.config.config import (
    DEFAULT_WATCH_PROGRESS_INTERVAL_S,
    PERIODIC,
    REVISION,
    AutoCompaction,
    Config,
)
from kvstore.server.config.features import COMPACT_HASH_CHECK, DEFAULT_GATES
from kvstore.server.lease.lessor import Lessor
from kvstore.server.main.process import Server
from kvstore.server.membership.cluster import Cluster
from kvstore.server.mvcc.store import Event, Store
from kvstore.server.node.applied import load_applied, store_applied
from kvstore.server.node.as_user import SERVER, encode_as
from kvstore.server.node.bootstrap import FIRST_HARD_STATE, first_position
from kvstore.server.node.lease_keeper import LeaseKeeper
from kvstore.server.node.member import Limits, Member
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.server.node.retirement import Retirement
from kvstore.server.peer.handshake import Standing
from kvstore.server.peer.snapshots import Chunks
from kvstore.server.peer.transport import PeerHandler
from kvstore.server.storage.backend.contract import TABLES, store_format
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.storage.errors import StorageError
from kvstore.server.storage.wal.log import Batch
from kvstore.server.storage.wal.replay import LogState
from kvstore.server.watch.hub import WatchHub
from kvstore.testing.simulation.machines.aio import SimThread, do_nothing, new_event_loop
from kvstore.testing.simulation.machines.disk import Disk, DiskFailed, DiskWriter
from kvstore.testing.simulation.machines.files import FileBackend, FileDisk, StoredFiles
from kvstore.testing.simulation.machines.http2 import Http2Machine, ListeningSocket
from kvstore.testing.simulation.machines.identity import IdentityFile
from kvstore.testing.simulation.machines.loop import Loop, Violation
from kvstore.testing.simulation.machines.network import Network, OnResponse
from kvstore.testing.simulation.machines.processor import Processor
from kvstore.testing.simulation.machines.random_config import TICK_S, RandomConfig
from kvstore.testing.simulation.machines.rpc import SimPort
from kvstore.testing.simulation.machines.streams import Streams
from kvstore.testing.simulation.machines.transport import SimTransport
from raft import Message, SnapshotMeta

ELECTION_TICKS = 10
COMPACT_BATCH = 20
"""Revisions removed per compaction step. It is small, so that crashes interrupt compactions."""
COMPACT_PAUSE_S = 0.1
ELECTION_S = TICK_S * ELECTION_TICKS
REQUEST_TIMEOUT_S = 2.0
COMMIT_INTERVALS_S = (0.1, 0.1, 1.0)
"""Backend commit intervals to draw from. A long interval keeps many writes uncommitted."""
COMMIT_S = 0.002
"""Mean time of a backend's commit, and of other work of its thread."""
HASH_CHECK_S = 7.0
REAL_COMMIT_INTERVAL_S = 1.0
REAL_HASH_CHECK_S = 60.0
REAL_CORRUPT_CHECK_S = 3600.0
"""Interval of the periodic corruption check."""
SNAP_DIR = Path("snap")


class Observer:
    """Hooks through which the checks observe a member; see `jepsen.simulator.checks`."""

    def submitted(self, node: Node, batch: Batch) -> None:
        """Called when the member submits a batch to its WAL."""

    def published(self, node: Node, revision: int, events: list[Event]) -> None:
        """Called when a revision becomes readable."""

    def applied(self, node: Node) -> None:
        """Called after a batch of entries is applied, or a snapshot is installed."""

    def gone(self, node: Node, peer: int) -> None:
        """Called when the member concludes that a peer's process has ended."""

    def stalled(self, node: Node) -> None:
        """Called when the member stalls while applying an entry or sending its watch events."""

    def started(self, node: Node) -> None:
        """Called when the member's process has started."""

    def changed_users(self, node: Node, body: bytes, index: int) -> None:
        """Called when an entry has changed users or roles, or logged a user in."""

    def credentials(self, client: str) -> Mapping[str, str]:
        """Return the gRPC metadata that authenticates a client."""
        return {}

    def heard(self, client: str, shown: Mapping[str, str], text: str) -> None:
        """Called when a client's call ends, with its credentials and its status message."""

    def count(self, what: str) -> None:
        """Count a notable event for the run's statistics."""


def bootstrapped(
    initial: Mapping[str, tuple[str, ...]], restored: MemoryBackend | None = None
) -> tuple[MemoryBackend, LogState]:
    """The backend and log of a member of a new cluster, which may begin with a snapshot's data."""
    backend = MemoryBackend() if restored is None else restored
    cluster = Cluster.bootstrap(backend, initial, "sim")
    first = first_position(cluster.members)
    store_format(backend)
    store_applied(backend, first)
    backend.commit()
    return backend, LogState(FIRST_HARD_STATE, first.conf_state, first.index, first.term)


def joining(cluster: Cluster) -> tuple[MemoryBackend, LogState]:
    """Return the initial backend and log of a member that joins `cluster`."""
    backend = MemoryBackend()
    members = [replace(info, dir_incarnation=None) for info in cluster.members.values()]
    Cluster.write(backend, cluster.cluster_id, members)
    store_format(backend)
    store_applied(backend, SnapshotMeta())
    backend.commit()
    return backend, LogState()


class Node(Http2Machine):
    """A member and the machine it runs on."""

    # These are replaced at each start.
    processor: Processor
    thread: SimThread
    writer: DiskWriter

    def __init__(
        self,
        name: str,
        member_id: int,
        loop: Loop,
        network: Network,
        observer: Observer,
        snapshot_count: int,
        state: tuple[MemoryBackend, LogState],
        folder: Path | None = None,
        *,
        assemble: Callable[[Node, datadir.State], Server],
        pre_vote: bool,
        around: RandomConfig,
        streams: Streams | None = None,
    ) -> None:
        """Args:
        snapshot_count: applied entries between two compactions of the log.
        state: see `bootstrapped` and `joining`.
        folder: the directory for real files, or None to use the in-memory models.
        assemble: builds the server at each start; see `outside.assemble`.
        streams: the TCP connections to its peers, or None to send each message independently.
        """
        super().__init__(name, member_id, loop, network, around, observer.count)
        tick_ms = round(1000 * around.tick_s * loop.random.uniform(0.97, 1.03))
        self.limits = Limits(
            request_timeout_s=REQUEST_TIMEOUT_S * around.slower,
            snapshot_count=snapshot_count,
            snapshot_catchup_entries=snapshot_count // 2,
            election_s=ELECTION_S * around.slower,
        )
        self.config = Config(
            name=name,
            heartbeat_ms=tick_ms,
            election_ms=tick_ms * ELECTION_TICKS,
            snapshot_count=snapshot_count,
            pre_vote=pre_vote,
            backend_batch_interval_s=loop.random.choice(COMMIT_INTERVALS_S),
            compaction_batch_limit=COMPACT_BATCH,
            compaction_sleep_s=COMPACT_PAUSE_S,
            watch_progress_interval_s=1.0,
            feature_gates=DEFAULT_GATES | {COMPACT_HASH_CHECK},
            compact_hash_check_s=HASH_CHECK_S,
            enable_grpc_gateway=False,
            advertise_client_urls=(f"http://{name}",),
            max_learners=2,
            bcrypt_cost=MIN_COST,
        )
        if around.unhurried:
            self.config = replace(
                self.config,
                backend_batch_interval_s=REAL_COMMIT_INTERVAL_S,
                watch_progress_interval_s=DEFAULT_WATCH_PROGRESS_INTERVAL_S,
                compact_hash_check_s=REAL_HASH_CHECK_S,
                corrupt_check_s=REAL_CORRUPT_CHECK_S,
                auto_compaction=loop.random.choice(
                    (AutoCompaction(PERIODIC, 3600.0), AutoCompaction(REVISION, 1000))
                ),
            )
        self.observer = observer
        self.streams = streams
        self._assemble = assemble
        self.writing = 0
        """The log index of the entry whose watch events are being published."""
        self.gone = False
        """Whether the member is down for good, because it was removed or its machine has failed."""
        self.joins = False
        """Whether the member has joined with ``--join``, and does not vote yet."""
        self.published = False
        """Whether the current incarnation has published its name and URLs to the cluster."""
        self.has_served = False
        """Whether any incarnation has served clients."""
        self.commit_s = COMMIT_S
        self.stalls_until = 0.0
        """Until this time, the applying of entries and the watch fan-out may stall."""
        content, log_start = state
        self.backend: MemoryBackend | FileBackend = content
        self.snap_dir = SNAP_DIR
        if folder is None:
            self.disk = Disk(log_start)
        else:
            self.snap_dir = folder / SNAP_DIR
            self.disk = FileDisk(log_start, folder / "wal", Random(f"{loop.seed}/{name} tears"))
            self.backend = FileBackend.create(self.snap_dir, content)
        tokens = Random(f"{loop.seed}/{name} tokens")
        self.identity_file = IdentityFile(name, member_id, tokens, founder=log_start.last_index > 0)
        self.connections = []
        self.door = ListeningSocket()
        self.receiving: list[Callable[[bool], None]] = []
        """The completion callbacks of the snapshots that are being received."""
        self.on_snapshot_logged: Callable[[], None] = do_nothing
        """Hook for faults: called when a snapshot record is submitted to the WAL."""
        self.on_log_released: Callable[[], None] = do_nothing
        """Hook for faults: called when old WAL segments are released."""
        self.on_half_applied: Callable[[], float] = no_delay
        """Hook for faults: returns the seconds for which a half-applied entry stalls, or 0."""
        self.on_death: Callable[[], None] = do_nothing
        """Called when the process has ended by itself."""

    # The parts of the current incarnation.

    @property
    def member(self) -> Member:
        return self.parts.member

    @property
    def store(self) -> Store:
        return self.parts.store

    @property
    def lessor(self) -> Lessor:
        return self.parts.lessor

    @property
    def lease_keeper(self) -> LeaseKeeper:
        return self.parts.core.leases

    @property
    def hub(self) -> WatchHub:
        return self.parts.hub

    @property
    def cluster(self) -> Cluster:
        return self.parts.state.cluster

    @property
    def retirement(self) -> Retirement:
        return self.parts.membership.retirement

    @property
    def files(self) -> dict[str, MemoryBackend] | StoredFiles:
        return self.backend.files

    @property
    def admitted(self) -> bool:
        """Whether its data directory has passed the identity check, so that it may run Raft."""
        return self.parts.identities.admitted.is_set()

    @property
    def serves(self) -> bool:
        return super().serves and self.retirement.serves(self.loop.now)

    @property
    def serves_all(self) -> bool:
        """Whether the member accepts all client requests, which a learner does not."""
        return self.serves and not self.member.raft.is_learner

    @property
    def min_ttl_s(self) -> int:
        """The minimum lease TTL: 1.5 election timeouts, rounded up (conformance item LSE-01)."""
        return -(-3 * self.config.election_ms // 2000)

    # Starting and stopping.

    def start(self) -> None:
        """Start a new incarnation, recovering from the durable state as the real server does."""
        recovered = self.disk.recover()
        applied = load_applied(self.backend)
        assert applied is not None
        assert not self.gone
        if recovered.snapshot.index > applied.index:
            path = str(datadir.received_snapshot(self.snap_dir, recovered.snapshot.index))
            if path in self.files:
                self.observer.count("snapshot installed at a start")
                self.backend.replace(path).close()
                applied = load_applied(self.backend)
                assert applied is not None
        self.files.clear()
        self.on_snapshot_logged = self.on_log_released = do_nothing
        if problem := datadir.log_mismatch(applied, recovered, Path("wal")):
            raise Violation(
                f"{self.name} cannot start: its backend is at {applied.index}, {problem}"
            )
        cluster = Cluster.load(self.backend)
        assert cluster is not None
        state = datadir.State(
            self.id,
            cluster,
            self.backend,
            self.snap_dir,
            recovered,
            applied,
            self.identity_file.for_start(cluster, recovered.entries),
            False,
            end_join=partial(setattr, self, "joins", False) if self.joins else None,
        )
        self.aio = new_event_loop(self.loop, self.process, self.name)
        self.aio.read_bytes_per_s = self.around.copied_bytes_per_s
        self.thread = SimThread(self.loop, self.process, self.name, self.thread_s)
        self.enter(lambda: self._begin(state))

    def _begin(self, state: datadir.State) -> None:
        self.processor = Processor(self)
        self.server = self._assemble(self, state)
        self.parts = self.server.parts
        self.door = ListeningSocket()
        listener = Listener(self.parts.sites.clients, cast(Any, self.door), self.parts.coalescer)
        self.server.ports = [listener if self.around.http2 else SimPort(self.calls)]
        self.up = True
        self.published = False
        self.observer.started(self)
        self.aio.create_task(self._serve(listener))
        self.aio.create_task(self._end_when_stopping())
        if isinstance(self.parts.transport, SimTransport):  # the real transport dials by itself
            self.aio.create_task(self.parts.transport.dial_forever())

    async def _serve(self, listener: Listener) -> None:
        await self.server.join()
        await self.server.work()
        if self.around.http2:
            await listener.start()
        self.published = self.has_served = True
        self.server.serving = True

    async def _end_when_stopping(self) -> None:
        await self.server.stopping.wait()
        self.loop.after(0, f"{self.name} stops, removed", self._stop, self.process)

    def _stop(self) -> None:
        identities = self.parts.identities
        if identities.refusal and not identities.is_removed:
            raise Violation(f"{self.name} gives up its own directory: {self.server.refusal}")
        applied = self.id in self.cluster.removed
        self.observer.count(f"removed member stopped ({'applied' if applied else 'told'})")
        self.gone = True
        self.crash()

    def propose(self, kind: Kind, body: bytes, done: Callable[[Result], None]) -> None:
        """Propose a request as the server itself rather than as a user. Raises EtcdError."""
        if self.parts.core.callers.on:
            kind, body = Kind.AS_USER, encode_as(SERVER, kind, body)
        self.member.propose(kind, body, done)

    def terminate(self, ended: Callable[[], None]) -> None:
        """Stop the server as SIGTERM does, and call `ended` when its process is gone.

        Raises Violation if it leaves requests without a response, or applied entries that its
        backend lacks.
        """

        async def stop() -> None:
            await self.server.stop()
            self.loop.after(0.0, f"{self.name} has stopped", end, self.process)

        def end() -> None:
            member = self.member
            if member.pending:
                raise Violation(f"{self.name} has stopped with {member.pending} open requests")
            self.crash()
            applied = load_applied(self.backend)
            if applied is None or applied.index != member.applied_index:
                raise Violation(
                    f"{self.name} has stopped at {member.applied_index}, with {applied}"
                )
            ended()

        self.stopping = True
        self.enter(lambda: self.aio.create_task(stop()))

    def crash(self) -> None:
        """Kill the process, losing all state that is not durable. Writes in flight may persist."""
        self.processor.note("crash")
        self.up = self.stopping = False
        if self.streams is not None:
            self.streams.died(self)
        self.process.incarnation += 1
        self.process.paused_until = 0.0
        self.writer.crash()
        self.disk.crash()
        self.thread.crash()
        for exchange in self.calls:
            exchange.died()
        self.calls = {}
        connections, self.connections = self.connections, []
        for connection in connections:
            connection.died()
        for report in self.receiving:
            report(False)
        self.receiving = []
        self.backend = self.backend.crash()
        self.loop.after(0, f"{self.name} is gone", self.aio.close_tasks)

    def dies(self, error: DiskFailed) -> None:
        self.observer.count(f"died: {error}")
        self.loop.after(0, f"{self.name} dies", self._die, self.process)

    def _die(self) -> None:
        self.crash()
        self.on_death()

    def pause(self, seconds: float) -> None:
        """Stop the process as SIGSTOP does."""
        self.process.paused_until = self.loop.now + seconds

    def busy(self, at_most_s: float) -> None:
        """Block the process for a random time of up to `at_most_s`."""
        if at_most_s:
            until = self.loop.now + self.loop.random.uniform(0.0, at_most_s)
            self.process.paused_until = max(self.process.paused_until, until)

    def resume(self) -> None:
        self.loop.resume(self.process)

    # The time and memory that its data costs.

    def copy_s(self) -> float:
        """Return the seconds that it takes to copy the whole backend."""
        if self.around.copied_bytes_per_s == math.inf:
            return 0.0
        backend = self.backend
        pairs = (pair for table in TABLES for pair in backend.scan(table, b"", None))
        return sum(len(key) + len(value) for key, value in pairs) / self.around.copied_bytes_per_s

    def thread_s(self) -> float:
        """Return the mean duration of the backend thread's next job, a commit or a copy."""
        written_s = self.backend.uncommitted_bytes / self.around.handled_bytes_per_s
        copying = self.parts.defragmenter.running
        return self.commit_s + written_s + (self.copy_s() if copying else 0.0)

    def buffered_bytes(self) -> int:
        """Return the size of uncommitted writes, and of unsent messages, events and responses."""
        messages = self.streams.waiting_bytes(self) if self.streams is not None else 0
        events = sum(stream.queued_bytes for stream in self.hub.streams)
        responses = sum(exchange.unread_bytes for exchange in self.calls)
        responses += sum(c.socket.waiting_bytes for c in self.connections if c.socket is not None)
        return self.backend.uncommitted_bytes + messages + events + responses

    def held_bytes(self) -> int:
        """Return the size of the in-memory Raft log plus `buffered_bytes`."""
        log = self.member.raft.log
        return log.bytes_after(log.snapshot_index) + self.buffered_bytes()

    # The `Endpoint` interface.

    @property
    def _handler(self) -> PeerHandler:
        return self.parts.transport.handler

    def receive(self, message: Message) -> None:
        if self.up:
            transport = self.parts.transport
            self.aio.deliver(partial(transport.gather, partial(transport.deliver, [message])))

    def receive_snapshot(
        self, message: Message, content: Chunks, report: Callable[[bool], None]
    ) -> None:
        """Store a peer's snapshot and pass it to Raft. `report` is told whether that worked."""
        if not self.up or self.paused:
            report(False)
            return

        async def store_snapshot() -> None:
            stored = True
            try:
                await self._handler.receive_snapshot(message, content)
            except StorageError:  # its disk is nearly full
                stored = False
            self.receiving.remove(report)
            report(stored)

        self.receiving.append(report)
        self._spawn(store_snapshot)

    def receive_call(self, method: int, payload: bytes, answer: OnResponse, peer: int = 0) -> None:
        if not self.up:
            answer(None)
            return

        async def handle() -> None:
            try:
                fast_response = self.parts.transport.quick_call(peer, method, payload)
                result: bytes | Status = fast_response or await self._handler.handle_call(
                    method, payload
                )
            except EtcdError as error:
                result = error.status
            answer(result)

        self._spawn(handle)

    def _spawn(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        aio = self.aio
        aio.deliver(lambda: aio.create_task(work()))

    def unreachable(self, peer: int) -> None:
        if self.up:
            self.enter(lambda: self._handler.unreachable(peer))

    def standing(self, peer: int) -> Standing | None:
        """Return a peer's membership status as this member sees it; None if this member is down."""
        return self._handler.standing(peer) if self.up else None

    def told_removed(self, by: int) -> None:
        if self.up:
            self.aio.deliver(partial(self._handler.told_removed, by))


def no_delay() -> float:
    return 0.0
