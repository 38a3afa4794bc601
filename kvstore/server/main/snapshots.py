"""Snapshots to and from other members, between the transport, the backend and Raft.

Sending streams one commit straight out of the backend's file: nothing is copied, and commits go on.
Receiving prepares everything on worker threads, including the store's index and the leases, because
the installation blocks the event loop. The installation only swaps the objects, and threads free
the old ones. The trade-off: during that time the old and the new index are both in memory.
"""

import asyncio
import gc
import logging
import time
from collections.abc import Callable
from functools import partial
from threading import Event
from typing import NamedTuple

from kvstore.server.bootstrap.datadir import State, check_versions, received_snapshot
from kvstore.server.lease.lessor import Lessor, StoredLeases, load_leases
from kvstore.server.main.background import Tasks
from kvstore.server.maintenance import freeing
from kvstore.server.maintenance.backend_thread import INSTALL_POLL_S, BackendThread
from kvstore.server.mvcc.contents import Contents, load_steps
from kvstore.server.mvcc.index import KeyIndex
from kvstore.server.mvcc.steps import SLICE_KEYS, Steps
from kvstore.server.mvcc.store import Store
from kvstore.server.node.applied import load_applied
from kvstore.server.node.driver import Driver
from kvstore.server.observability.measurements import Measurements
from kvstore.server.peer.snapshots import Chunks
from kvstore.server.peer.transport import PeerTransport
from kvstore.server.services.core import Core
from kvstore.server.storage.backend.contract import REVISIONS, TABLES, Commit, NewFile
from kvstore.server.storage.errors import CopyFailed, SnapshotRejected, StorageError
from kvstore.server.storage.snapshot_stream import CHUNK_BYTES, IncomingSnapshot, OutgoingSnapshot
from raft import Message, SnapshotMeta

log = logging.getLogger("server")

RETRY_S = 5.0
"""How long to wait after failing to read a snapshot, before Raft may send another."""
MANY_KEYS = 100_000
"""Number of keys from which a received index is frozen (`gc.freeze`). Collecting it would block the
process for 0.3 s per million keys."""


class Prepared(NamedTuple):
    """The part of a received snapshot that a member keeps in memory."""

    contents: Contents
    leases: StoredLeases


class MemberSnapshots:
    """Sends, receives and installs snapshots (`node.ports.Snapshots`).

    Attributes:
        chunk_bytes: size of the chunks in snapshots sent.
        on_damage: gets the error when this member's data cannot be read.
        on_installed: called when a snapshot has replaced the store's contents.
    """

    core: Core
    thread: BackendThread
    on_damage: Callable[[Exception], None]
    on_installed: Callable[[], None]

    def __init__(
        self,
        state: State,
        driver: Driver,
        transport: PeerTransport,
        tasks: Tasks,
        measured: Measurements,
    ) -> None:
        self.chunk_bytes = CHUNK_BYTES
        self._backend = state.backend
        self._folder = state.snap_dir
        self._driver = driver
        self._transport = transport
        self._tasks = tasks
        self._measured = measured
        self._receiving = asyncio.Lock()
        self._accepted: Prepared | None = None
        """The snapshot that Raft has accepted but that is not installed yet."""

    def send(self, message: Message) -> None:
        self._tasks.spawn(self._send(message))

    async def _send(self, message: Message) -> None:
        ok = False
        # Skip a peer that is not connected, such as one that was added but has not started.
        if message.to in self._transport.stats.connected:
            try:
                async with self.thread.reading_commit(partial(CopyFailed, "another member")):
                    ok = await self._stream(message)
            except StorageError as error:
                log.error("could not send a snapshot: %s", error, extra={"to": f"{message.to:x}"})
                self.on_damage(error)
                await asyncio.sleep(RETRY_S)
        self.core.member.snapshot_sent(message.to, ok)

    async def _stream(self, message: Message) -> bool:
        raft = self.core.member.raft
        backend = self._backend
        commit = backend.last_commit()
        message.snapshot = meta = load_applied(commit) or SnapshotMeta()

        def abort_reason() -> str:
            if raft.term != message.term:
                return "this member is no longer the leader"
            if raft.log.snapshot_index > meta.index:
                return "the log now begins after it"
            return ""

        source = OutgoingSnapshot(commit, abort_reason, self.chunk_bytes)
        fields = {"to": f"{message.to:x}", "index": meta.index, "bytes": source.size}
        log.info("sending a snapshot", extra=fields)
        started = time.perf_counter()
        try:
            sent = await self._transport.send_snapshot(message, source)
        finally:
            source.close()
            self._measured.backend_copy.observe(time.perf_counter() - started)
        if sent:
            log.info("sent database snapshot", extra=fields)
        return sent

    async def receive(self, message: Message, chunks: Chunks) -> None:
        """Store a snapshot, hand its message to Raft, and wait until it is installed.

        Raises StorageError and whatever `chunks` raises; nothing is left of the snapshot then.
        """
        meta = message.snapshot
        member = self.core.member
        assert meta is not None
        path = received_snapshot(self._folder, meta.index)
        abortable = self.thread.reclaimable.until_reclaimed(partial(CopyFailed, str(path)))
        async with self._receiving, abortable:
            await self._installed()  # an earlier snapshot may still await its installation
            file = self._backend.new_file(str(path), chunks.size)
            try:
                prepared = await self._store(meta, chunks, file)
                # The lock excludes a defragmentation, which also replaces the backend's file.
                async with self.thread.lock:
                    self._accepted = prepared
                    self._driver.receive(message)
            except Exception, asyncio.CancelledError:
                await self._discard(file)
                raise
            if self._accepted is not None and not member.installing:
                self._free_later(prepared.contents.index, prepared.leases)
                await self._discard(file)
            await self._installed()

    async def _installed(self) -> None:
        while self.core.member.installing:
            await asyncio.sleep(INSTALL_POLL_S)

    async def _discard(self, file: NewFile) -> None:
        self._accepted = None
        await freeing.in_thread(file.discard)

    async def _store(self, meta: SnapshotMeta, chunks: Chunks, file: NewFile) -> Prepared:
        in_thread = partial(asyncio.get_running_loop().run_in_executor, None)
        incoming = IncomingSnapshot(file)
        while chunk := await chunks.read():
            await in_thread(incoming.write, chunk)
        digest = await chunks.digest()
        aborted = Event()

        def prepare() -> Prepared:
            # Finish and read back in one job, so that the event loop never holds the open file.
            started = time.perf_counter()
            commit = incoming.finish(digest)
            self._measured.received_sync.observe(time.perf_counter() - started)
            return _read_back(commit, meta, aborted.is_set)

        try:
            return await in_thread(prepare)
        finally:
            aborted.set()  # a thread cannot be cancelled, so ask it to stop

    def install(self, meta: SnapshotMeta) -> None:
        core, prepared, self._accepted = self.core, self._accepted, None
        assert prepared is not None
        # Wait for a running commit: it must not end up in the new backend.
        self.thread.wait()
        self.thread.close_later(self._backend.replace(received_snapshot(self._folder, meta.index)))
        self._free_later(core.store.index, core.lessor.install(prepared.leases))
        core.store.restore(contents=prepared.contents)
        _warn_of_dangling_keys(core.lessor)
        core.cluster.restore(self._backend)
        core.member.applier.alarms.restore(self._backend)
        core.member.applier.users.restore(self._backend)
        core.reader.installs += 1
        self.on_installed()

    def _free_later(self, index: KeyIndex, leases: StoredLeases) -> None:
        """Free an index and leases that nothing uses after this iteration of the event loop."""
        parts = (index.live, index.dead, index.records, leases.leases, leases.lease_of)
        self._tasks.spawn(asyncio.to_thread(freeing.empty, parts))


def restore_leases(lessor: Lessor, store: Store) -> None:
    lessor.restore(store.take_attachments())
    _warn_of_dangling_keys(lessor)


def _warn_of_dangling_keys(lessor: Lessor) -> None:
    if lessor.dangling:
        log.warning("keys with an unknown lease", extra={"count": len(lessor.dangling)})


def _read_back(commit: Commit, meta: SnapshotMeta, stop: Callable[[], bool]) -> Prepared:
    """Check every value as stored on disk, and build the store's index and the leases from them.

    Args:
        commit: closed at the end.
        meta: the position at which the snapshot was announced.
        stop: polled; True aborts this.
    """
    gc_was_enabled = gc.isenabled()
    gc.disable()
    try:
        check_versions(commit, "the snapshot of the other member")
        position = load_applied(commit)
        if position != meta:
            raise SnapshotRejected(f"it is at {position}, announced as {meta}")
        for table in TABLES:
            if table != REVISIONS:
                for _ in commit.scan(table, b"", None):
                    pass
        contents = _drain(load_steps(commit, SLICE_KEYS), stop)
        leases = load_leases(commit, contents.attachments.items())
        freeing.empty([contents.attachments])
        if len(contents.index.records) >= MANY_KEYS:
            gc.freeze()
        return Prepared(contents, leases)
    finally:
        commit.close()
        if gc_was_enabled:
            gc.enable()


def _drain(steps: Steps[Contents], stop: Callable[[], bool]) -> Contents:
    while not stop():
        try:
            next(steps)
        except StopIteration as end:
            contents: Contents = end.value
            return contents
    raise StorageError("reading the snapshot back was aborted")
