"""The I/O of a simulated member: a modelled disk, backend thread and network.

Everything else is the server's own code: its assembly, its background tasks, its router of gRPC
calls.
"""

from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, cast

from kvstore.server.apply.operations import Response
from kvstore.server.auth.passwords import is_correct
from kvstore.server.bootstrap.datadir import State
from kvstore.server.identity.values import Identity
from kvstore.server.main.assembly import Parts, Sizes
from kvstore.server.main.process import Server
from kvstore.server.main.wiring import PeerEvents
from kvstore.server.mvcc.store import Changes
from kvstore.server.peer.transport import PeerTransport
from kvstore.server.storage.wal.log import Batch
from kvstore.testing.simulation.machines.disk import DiskFailed, DiskWriter
from kvstore.testing.simulation.machines.loop import Violation
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.transport import SimTransport

ITERATION_S: Final = 0.0001
"""The virtual time between two iterations of the event loop."""
ENTRY_STALL_SHARE: Final = 0.15
FAN_OUT_STALL_SHARE: Final = 0.03
"""The probability of a stall between two steps, while faults are active."""
STALL_S: Final = 0.02
"""Mean length of a stall."""
CHECKPOINT_INTERVAL_S = 0.5
"""The interval between lease checkpoints. It is short, so that most leases get one."""
WATCH_QUEUE = 4
"""How many responses a watch stream may queue. It is small, so that watchers fall behind."""
START_UNIX_S = 1_800_000_000
"""The date at which every simulation begins, in January 2027."""


def unix_time(now: float) -> float:
    return START_UNIX_S + now


class SimOutside:
    """The server's I/O interface, `Outside`, for one incarnation of a simulated member."""

    make_room: Callable[[], None]  # never called: the simulated log does not run out of space

    def __init__(self, node: Node) -> None:
        self.random = node.loop.random
        self._node = node
        self._processor = node.processor

    def processor_time(self) -> float:
        return self._processor.spent_s

    def unix_time(self) -> float:
        return unix_time(self._node.loop.now)

    def next_iteration(self, work: Callable[[], None]) -> None:
        # A real event loop polls sockets and timers every iteration; this one only if time passes.
        # Input that arrives while the process is busy comes first.
        node = self._node
        busy_s = max(node.process.paused_until - node.loop.now, 0.0)
        node.aio.call_later(busy_s + self._pause_s(), work)

    def _pause_s(self) -> float:
        """Return the time until the next iteration."""
        node = self._node
        half_written = self._processor.half_written
        if half_written and (hold_s := node.on_half_applied()):
            return hold_s
        if (half_written or self._processor.fanning_out) and node.loop.now < node.stalls_until:
            random = node.loop.random
            if random.random() < (ENTRY_STALL_SHARE if half_written else FAN_OUT_STALL_SHARE):
                node.observer.stalled(node)
                return random.expovariate(1 / STALL_S)
        return ITERATION_S

    def log_writer(
        self, persisted: Callable[[int], None], observe: Callable[[int, float, float], None]
    ) -> SimLogWriter:
        node = self._node
        node.writer = DiskWriter(
            node.loop,
            node.process,
            node.name,
            node.disk,
            lambda token: node.enter(partial(persisted, token)),
            self.fatal,
        )
        return SimLogWriter(node)

    def transport(self, state: State) -> PeerTransport:
        node = self._node
        if node.streams is None:
            return SimTransport(node, state.cluster.cluster_id)
        return PeerTransport(
            state.cluster.cluster_id,
            state.member_id,
            own_urls=(f"http://{node.name}",),
            connect=partial(node.streams.connect, node),
        )

    def backend_thread(self) -> Executor:
        return self._node.thread

    def save_identity(self, snap_dir: Path, identity: Identity) -> None:
        self._node.identity_file.save(identity)

    def fatal(self, error: BaseException) -> None:
        """Exit the process after a disk failure. Any other fatal error fails the run."""
        if isinstance(error, DiskFailed):
            self._node.dies(error)
        else:
            self._node.loop.fail(error)


def assemble(node: Node, state: State) -> Server:
    """Build the server with small limits, and hook it up to the node's observer."""
    sizes = Sizes(watch_queue=WATCH_QUEUE, slice_keys=node.around.slice_keys)
    if not node.around.unhurried:
        sizes = replace(sizes, checkpoint_interval_s=CHECKPOINT_INTERVAL_S)
    if node.around.real_sizes:
        sizes = Sizes()
    parts = Parts(node.config, state, SimOutside(node), node.limits, sizes)
    server = Server(parts)
    raft = parts.member.raft
    raft.config = replace(raft.config, max_message_bytes=node.around.message_bytes)
    parts.snapshots.chunk_bytes = node.around.chunk_bytes
    publish = parts.store.on_events
    applied = parts.member.machine.on_applied
    installed = parts.snapshots.on_installed

    indexes: dict[int, int] = {}
    """Revision -> log index, for puts whose events are not published yet."""

    def on_events(first: int, changes: Changes) -> None:
        for revision, events in enumerate(changes, first):
            node.writing = indexes.pop(revision, parts.member.applied_index)
            node.observer.published(node, revision, events)
            node.handle(sum(len(key) + len(stored) for _, key, stored, *_ in events))
        publish(first, changes)

    def begin(original: Callable[..., int], *puts: Any) -> int:
        revision = original(*puts)
        indexes[revision] = parts.member.applied_index
        return revision

    def on_applied() -> None:
        applied()
        node.observer.applied(node)
        node.busy(node.around.apply_s)

    def on_installed() -> None:
        node.observer.count(
            "snapshot installed while committing"
            if node.thread.interrupted
            else "snapshot installed"
        )
        _check_leases(node, parts)
        installed()
        node.busy(node.copy_s())

    def gone(peer: int) -> None:
        node.observer.gone(node, peer)
        handler.gone(peer)

    handler = parts.transport.handler
    assert isinstance(handler, PeerEvents)
    parts.transport.handler = replace(handler, gone=gone)
    parts.store.on_events = on_events
    parts.applier.begin_put = partial(begin, parts.applier.begin_put)
    parts.applier.begin_puts = partial(begin, parts.applier.begin_puts)
    parts.member.machine.on_applied = on_applied
    parts.snapshots.on_installed = on_installed
    parts.router.on_failure = node.loop.fail
    node.processor.meter(parts)
    _follow_identities(node, parts)
    if node.around.users:
        _follow_users(node, parts)
    _check_leases(node, parts)
    return server


def _follow_identities(node: Node, parts: Parts) -> None:
    identities = parts.identities
    meet = identities.meet

    def count_introduction(peer: int, introduction: bytes, *, listed: bool) -> str:
        objection = meet(peer, introduction, listed=listed)
        node.observer.count(f"introduction {'refused' if objection else 'accepted'}")
        return objection

    identities.meet = count_introduction  # type: ignore[method-assign]


def _follow_users(node: Node, parts: Parts) -> None:
    users = parts.member.applier.users
    carry_out = users.carry_out

    def carried_out(body: bytes, revision: int, index: int) -> Response:
        response = carry_out(body, revision, index)
        node.observer.changed_users(node, body, index)
        return response

    users.carry_out = carried_out  # type: ignore[method-assign]
    # Auth tokens affect packet lengths, so they must be drawn from the seed.
    serve: Any = parts.router.methods["/etcdserverpb.Auth/Authenticate"].serve
    auth = serve.__self__
    auth._random = node.loop.random
    on_thread = auth._on_thread

    def with_cached_check(work: partial[Any]) -> Awaitable[Any]:
        cached_work = partial(_is_correct, *work.args) if work.func is is_correct else work
        return cast(Awaitable[Any], on_thread(cached_work))

    auth._on_thread = with_cached_check


_is_correct = cache(is_correct)
"""Cached, because simulated clients have few passwords, and bcrypt takes a real millisecond."""


def _check_leases(node: Node, parts: Parts) -> None:
    if parts.lessor.dangling:
        raise Violation(f"{node.name} has keys with an unknown lease: {parts.lessor.dangling}")


class SimLogWriter:
    """The member's `Log`: passes each batch to the observer and to the simulated disk."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def submit(self, token: int, batch: Batch) -> None:
        node = self._node
        node.observer.submitted(node, batch)
        node.writer.submit(token, batch)
        if batch.snapshot is not None:
            node.on_snapshot_logged()

    def release(self, index: int) -> None:
        self._node.writer.release(index)
        self._node.on_log_released()

    async def close(self) -> None:
        """Flush the queued batches. The disk stays open, since it outlives the process."""
        self._node.writer.close()
