"""Writes the log through io_uring (`storage.ring`), where the system has it.

The event loop prepares each group of batches, and workers of the kernel write and sync it. A thread
of our own would fight with the loop for the interpreter at each write; see `wal.writer`, which does
so on other systems. While one group is written, the next ones queue up and become one group.

What takes longer goes to a thread all the same: large groups, new segments, removing old ones. Only
one of the two uses the log at a time.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from time import perf_counter
from typing import Any

from kvstore.server.storage.ring import Ring
from kvstore.server.storage.wal.log import ZERO_AHEAD_BYTES, Appended, Batch, Wal, Write
from kvstore.server.storage.wal.writer import GROUP_BYTES

log = logging.getLogger("server")

LOOP_BYTES = 256 << 10
"""Maximum bytes of entries that the event loop prepares. It takes about 0.1 ms for them."""
CAPACITY = 2 * LOOP_BYTES + ZERO_AHEAD_BYTES
"""Capacity of the ring: such a group's frame fits, with the zeros that follow it."""

_Release = int


class RingWriter:
    """Owns a `Wal`. Call all methods on the event loop; none blocks.

    `on_done(token)` is called with the highest durable token. Tokens are submitted in rising order,
    so it also covers all earlier ones. After the first error, `on_error(error)` is called once, and
    nothing more is written or reported: the process must end.
    `metrics(bytes, write_seconds, sync_seconds)` is called for each group. The kernel writes and
    syncs in one go, which counts as the sync.
    """

    def __init__(
        self,
        wal: Wal,
        ring: Ring,
        on_done: Callable[[int], None],
        on_error: Callable[[BaseException], None],
        *,
        metrics: Callable[[int, float, float], None] | None = None,
        group_bytes: int = GROUP_BYTES,
    ) -> None:
        """Args:
        ring: has the capacity of this module.
        """
        self._wal = wal
        self._ring = ring
        self._on_done = on_done
        self._on_error = on_error
        self._metrics = metrics
        self._group_bytes = group_bytes
        self._loop = asyncio.get_running_loop()
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="wal-writer")
        self._thread.submit(int)  # start it now: when it is needed, there may be too many threads
        self._waiting: list[tuple[int, Batch] | _Release] = []
        self._busy = False
        self._refused = False
        """Whether the kernel has ever refused a write; only the first time is logged."""
        self._writing: tuple[int, Write, float, float] | None = None
        """The write under way: last token, frame, start of its preparation, start of the write."""
        self._idle = asyncio.Event()
        self._idle.set()
        self._loop.add_reader(ring, self._written)

    def submit(self, token: int, batch: Batch) -> None:
        """Queue a batch. `token` must be greater than all earlier ones."""
        self._waiting.append((token, batch))
        if not self._busy:
            self._go_on()

    def release(self, index: int) -> None:
        """Queue `Wal.release(index)`. It runs between two groups."""
        self._waiting.append(index)
        if not self._busy:
            self._go_on()

    async def close(self) -> None:
        """Wait until all queued batches are written, then close the `Wal`.

        A later `release` does nothing: the last commit of the backend comes after this.
        """
        await self._idle.wait()
        self._busy = True
        self._loop.remove_reader(self._ring)
        self._ring.close()
        self._thread.shutdown()
        self._wal.close()

    def _go_on(self) -> None:
        """Start the next work: a group of batches, or the removal of old segments."""
        self._busy = True
        self._idle.clear()
        first = self._waiting[0]
        if isinstance(first, _Release):
            del self._waiting[0]
            self._on_thread(partial(self._wal.release, first))
            return
        token, batches, size = self._next_group()
        try:
            if size > LOOP_BYTES or not self._by_ring(token, batches):
                self._on_thread(partial(self._wal.append, batches), token)
        except Exception as error:
            self._fail(error)

    def _next_group(self) -> tuple[int, list[Batch], int]:
        """Take batches off the queue. Return the last token, the batches, and their size."""
        batches: list[Batch] = []
        token = size = 0
        for work in self._waiting:
            if isinstance(work, _Release) or size >= self._group_bytes:
                break
            token, batch = work
            batches.append(batch)
            size += batch.size
        del self._waiting[: len(batches)]
        return token, batches, size

    def _by_ring(self, token: int, batches: list[Batch]) -> bool:
        """Start to write a group. Returns False if that takes the thread."""
        began = perf_counter()
        write = self._wal.begin(batches)
        if write is None:
            return False
        try:
            self._ring.start(write.fd, write.parts, write.offset)
        except OSError as error:
            if not self._refused:
                log.warning("a thread writes the log whenever io_uring refuses to: %s", error)
            self._refused = True
            return False
        self._writing = token, write, began, perf_counter()
        return True

    def _written(self) -> None:
        """Continue after a write of the ring."""
        if not self._ring.finished:
            return
        assert self._writing is not None
        token, write, began, started = self._writing
        self._writing = None
        try:
            self._wal.finish(write, self._ring.result)
        except Exception as error:
            self._fail(error)
            return
        self._ended(token, Appended(write.size, started - began, perf_counter() - started))

    def _on_thread(self, work: Callable[[], Any], token: int = 0) -> None:
        future = self._loop.run_in_executor(self._thread, work)
        future.add_done_callback(partial(self._returned, token))

    def _returned(self, token: int, work: asyncio.Future[Any]) -> None:
        """Continue after a work of the thread."""
        error = work.exception()
        if error is not None:
            self._fail(error)
        else:
            self._ended(token, work.result() if token else None)

    def _ended(self, token: int, appended: Appended | None) -> None:
        """Start the next work before this one is reported: the disk should not wait for that."""
        self._busy = False
        if self._waiting:
            self._go_on()
        if appended is not None:
            if self._metrics is not None:
                self._metrics(*appended)
            self._on_done(token)
        if not self._busy:
            self._idle.set()

    def _fail(self, error: BaseException) -> None:
        """Report an error. The writer stays busy, so it starts nothing more."""
        self._idle.set()
        self._on_error(error)
