"""Hosts whose disks, processes and links stay slow.

A sync delays its caller: the log's writer, a worker thread, the start code or the event loop. Its
time is constant, because with random times some election soon gets fast syncs by luck.

These syncs are still free: LMDB's own in the start code, and those that add or remove WAL segments.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor
from contextlib import contextmanager
from typing import Any, Final, cast
from unittest.mock import patch

from jepsen.simulator.operator_errors.host import Host, Start
from jepsen.simulator.operator_errors.network import Hosts
from kvstore.server.bootstrap.datadir import State
from kvstore.server.storage.wal.log import Wal
from kvstore.testing.simulation.machines.streams import RETRANSMIT_S

SYNCS_PER_JOB: Final = 2
"""A commit syncs its pages and then its root. A received snapshot syncs its file and directory."""
MAX_RETRANSMISSIONS: Final = 15


class SlowHost(Host):
    """A host whose conditions outlast its processes. See `Case` for their meaning."""

    hosts: SlowHosts
    sync_s = round_trip_s = loss = 0.0
    blocked_until = 0.0
    """The end of the sync that blocks the event loop."""
    _commit_ends = 0.0

    def throttle(self, pause_s: float) -> None:
        """From now on, pause the process after about each heartbeat interval of running."""
        self.process.paused_until = max(self.process.paused_until, self.loop.now + pause_s)
        running_s = self.command.heartbeat_s * self.loop.random.uniform(0.5, 1.5)
        self.loop.after(pause_s + running_s, f"{self.name} pauses", lambda: self.throttle(pause_s))

    def time(self) -> float:
        """Return the time that the process sees. The rest of an event follows its blocking sync."""
        return max(self.loop.now, self.blocked_until)

    def block_until(self, end: float) -> None:
        self.blocked_until = max(self.blocked_until, end)
        self.process.paused_until = max(self.process.paused_until, end)

    def kill(self) -> None:
        super().kill()
        self.blocked_until = self._commit_ends = 0.0

    def begin(self, state: State, wal: Wal) -> None:
        aio: Any = self.aio
        aio.time, aio.run_in_executor = self.time, self._run_job
        super().begin(state, wal)
        writer: Any = self.outside._writer
        thread: Any = self.parts.thread
        start_write, wait = writer._start, thread.wait

        def start_slow_write() -> None:
            writer._disk.stuck_until = self.time() + self.sync_s
            start_write()

        def wait_for_commit() -> None:
            self.block_until(self._commit_ends)
            wait()

        writer._start, thread.wait = start_slow_write, wait_for_commit

    def _run_job(
        self, executor: Executor | None, work: Callable[..., Any], *arguments: Any
    ) -> asyncio.Future[Any]:
        """Run a job on a thread, and delay its result if it syncs."""
        is_commit = executor is self.outside.backend_thread()
        if is_commit:
            self._commit_ends = self.time() + SYNCS_PER_JOB * self.sync_s

        def job() -> tuple[Any, bool]:
            before = self.hosts.syncs
            return work(*arguments), self.hosts.syncs > before

        async def delayed_result() -> Any:
            result, has_synced = await running
            if is_commit or has_synced:
                await asyncio.sleep(SYNCS_PER_JOB * self.sync_s)
            return result

        running = type(self.aio).run_in_executor(self.aio, executor, job)
        return self.aio.create_task(delayed_result())


class SlowHosts(Hosts[Host]):
    """All hosts of a run, and the TCP connections between them."""

    syncs = 0

    def latency(self, from_: int, to: int) -> float:
        sender, receiver = (cast(SlowHost, self.links.endpoints[i]) for i in (from_, to))
        round_trip_s = max(sender.round_trip_s, receiver.round_trip_s)
        seconds = super().latency(from_, to) + round_trip_s / 2
        if self._loop.entered is sender.aio:  # the kernel answers a dial even during a sync
            seconds += sender.time() - self._loop.now
        for _ in range(MAX_RETRANSMISSIONS):
            if self._loop.random.random() >= max(sender.loss, receiver.loss):
                break
            seconds += RETRANSMIT_S + round_trip_s
        return seconds

    @contextmanager
    def slow_syncs(self) -> Iterator[None]:
        """Replace the system's syncs by delays in virtual time."""
        with patch.multiple(os, fsync=self._sync, fdatasync=self._sync, create=True):
            yield

    def _sync(self, descriptor: int) -> None:
        self.syncs += 1
        if isinstance(thread := threading.current_thread(), Start):
            if not thread._killed:
                thread.sleep(cast(SlowHost, thread.host).sync_s)
            return
        for host in cast(list[SlowHost], self.all):
            if self._loop.entered is host.aio:
                host.block_until(host.time() + host.sync_s)
