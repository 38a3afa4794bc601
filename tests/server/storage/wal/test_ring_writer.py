"""The log by way of io_uring: in order, in groups, and after an error not at all."""

import asyncio
import errno
import os
import tempfile
import threading
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.storage import ring
from kvstore.server.storage.errors import WalFailed
from kvstore.server.storage.ring import Ring, open_ring
from kvstore.server.storage.wal import ring_writer
from kvstore.server.storage.wal.log import Batch, Wal
from kvstore.server.storage.wal.loop_writer import GROUP_BATCHES
from kvstore.server.storage.wal.ring_writer import CAPACITY, LOOP_BYTES, RingWriter
from raft import HardState
from tests.server.storage.wal.files import (
    METADATA,
    WORK,
    batch,
    entry,
    frames,
    group_ends,
    queue_work,
    replaced_descriptor,
    segments,
)

pytestmark = pytest.mark.skipif(open_ring(1) is None, reason="this system gives us no io_uring")

PATIENCE_S = 30
"""Seconds after which a report that did not come is called missing."""


class Log:
    """A log in a folder with its writer, and what that has reported."""

    def __init__(self, folder: Path, segment_bytes: int = 4096, **options):
        self.folder = folder
        self.wal = Wal.create(folder, METADATA, segment_bytes=segment_bytes)
        self.ring = Ring(CAPACITY)
        self.done: list[int] = []
        self.errors: list[BaseException] = []
        self.groups: list[tuple[int, float, float]] = []
        self.jobs: list[asyncio.Future] = []
        """What was given to the thread."""
        asyncio.get_running_loop().run_in_executor = self._run_in_executor
        options.setdefault("metrics", lambda *figures: self.groups.append(figures))
        self.writer = RingWriter(
            self.wal, self.ring, self.done.append, self.errors.append, **options
        )

    def _run_in_executor(self, *arguments):
        loop = asyncio.get_running_loop()
        self.jobs.append(type(loop).run_in_executor(loop, *arguments))
        return self.jobs[-1]

    async def until(self, condition):
        """Fail as soon as neither the ring nor the thread has work that could fulfil it."""
        idle_iterations = 0
        while not condition():
            idle_iterations += 1
            assert idle_iterations < 20
            if self.ring.busy:
                self.ring.wait()
                idle_iterations = 0
            elif self.jobs and not self.jobs[-1].done():
                await asyncio.wait(self.jobs[-1:])
                idle_iterations = 0
            await asyncio.sleep(0)

    async def close(self):
        closing = asyncio.create_task(self.writer.close())
        await self.until(closing.done)
        await closing

    async def write(self, *tokens, size=30):
        """Write batches one after the other."""
        for token in tokens:
            self.writer.submit(token, batch(token, size=size))
            await self.until(lambda token=token: self.done and self.done[-1] == token)

    def recover(self):
        wal, recovered = Wal.open(self.folder)
        wal.close()
        return recovered


def run(scenario):
    """Run a scenario in a folder of its own. An exception in a callback fails it."""
    unhandled = []

    async def watched(folder):
        task = asyncio.current_task()

        def stop(_, context):
            unhandled.append(context)
            task.cancel()

        asyncio.get_running_loop().set_exception_handler(stop)
        with suppress(asyncio.CancelledError):
            await asyncio.wait_for(scenario(folder), PATIENCE_S)

    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(watched(Path(folder)))
    assert not unhandled


def test_what_queues_up_during_a_write_becomes_one_group():
    async def scenario(folder):
        log = Log(folder)
        for token in range(1, 51):
            log.writer.submit(token, batch(token))
        await log.close()
        assert log.done == [1, 50]
        assert len(log.groups) == 2
        assert log.recover().entries == [entry(i) for i in range(1, 51)]

    run(scenario)


SIZES = st.one_of(st.integers(20, 3000), st.integers(LOOP_BYTES - 200, LOOP_BYTES + 200))


@given(steps=st.lists(st.tuples(SIZES, st.booleans(), st.booleans()), min_size=1, max_size=12))
def test_the_log_has_all_entries_in_order_whoever_wrote_them(steps):
    """Small groups go through the ring, large ones and new segments through the thread."""

    async def scenario(folder):
        log = Log(folder)
        released = 0
        for token, (size, wait, release) in enumerate(steps, start=1):
            log.writer.submit(token, batch(token, size=size))
            if wait:
                await log.until(lambda token=token: log.done and log.done[-1] == token)
                if release:
                    log.writer.release(token)
                    released = token
        await log.close()
        assert log.errors == []
        assert log.done == sorted(set(log.done))
        assert log.done[-1] == len(steps)
        recovered = log.recover()
        first = recovered.snapshot.index + 1
        assert first <= released + 1
        expected = [entry(i, size) for i, (size, _, _) in enumerate(steps, start=1)]
        assert recovered.entries == expected[first - 1 :]

    run(scenario)


def test_old_segments_go_between_two_groups():
    async def scenario(folder):
        log = Log(folder)
        await log.write(*range(1, 11), size=1500)
        assert len(segments(folder)) > 2
        log.writer.release(9)
        log.writer.submit(11, batch(11))
        await log.close()
        recovered = log.recover()
        assert 0 < recovered.snapshot.index <= 9
        assert recovered.entries[-1] == entry(11)

    run(scenario)


def test_old_segments_stay_once_the_log_is_closed():
    """The last commit of a member that stops may make some superfluous."""

    async def scenario(folder):
        log = Log(folder)
        await log.write(*range(1, 11), size=1500)
        await log.close()
        before = segments(folder)
        log.writer.release(9)
        assert segments(folder) == before
        assert not log.errors

    run(scenario)


@pytest.mark.parametrize("size", [30, LOOP_BYTES + 1], ids=["by the ring", "by the thread"])
def test_after_an_error_nothing_is_reported_any_more(size):
    """Scenario 32: never acknowledged, never retried."""

    async def scenario(folder):
        log = Log(folder, segment_bytes=1 << 20)
        await log.write(1)
        with replaced_descriptor(segments(folder)[-1].name, "/dev/full"):
            log.writer.submit(2, batch(2, size=size))
            log.writer.submit(3, batch(3))
            await log.until(lambda: log.errors)
        log.writer.submit(4, batch(2))
        await log.close()
        (error,) = log.errors
        assert isinstance(error, WalFailed)
        assert "No space left on device" in str(error)
        assert log.done == [1]
        assert log.recover().entries == [entry(1)]

    run(scenario)


def test_a_large_group_needs_no_new_thread(monkeypatch):
    """The system may not allow any more: containers have a limit."""

    async def scenario(folder):
        log = Log(folder)
        monkeypatch.setattr(threading.Thread, "start", lambda _: pytest.fail("a new thread"))
        await log.write(1, size=LOOP_BYTES + 1)
        await log.close()
        assert log.recover().entries == [entry(1, LOOP_BYTES + 1)]

    run(scenario)


def test_a_thread_writes_if_the_kernel_refuses(caplog):
    """As it does while syncs are made to fail or to lag: see `kvstore.nemesis.faults.strace`."""

    async def scenario(folder):
        log = Log(folder)
        await log.write(1)
        working = os.dup(log.ring.fileno())
        other = os.open("/dev/null", os.O_RDWR)
        os.dup2(other, log.ring.fileno(), inheritable=False)
        os.close(other)
        await log.write(2)
        assert "io_uring refuses" in caplog.text
        await log.write(*range(3, 19))
        assert caplog.text.count("io_uring refuses") == 1
        assert "[Errno " in caplog.text
        os.dup2(working, log.ring.fileno(), inheritable=False)
        os.close(working)
        log.writer.submit(19, batch(19))
        assert log.ring.busy
        await log.close()
        assert log.errors == []
        assert log.recover().entries == [entry(i) for i in range(1, 20)]

    run(scenario)


def test_a_group_ends_at_its_limit_or_at_a_release():
    async def scenario(folder):
        for number, work in enumerate(product(WORK, repeat=3)):
            log = Log(folder / str(number), group_bytes=100)
            log.writer.submit(1, batch(1))
            entries = queue_work(log.writer, work)
            await log.close()
            assert (log.done, log.errors) == ([1, *group_ends(work, 100)], [])
            assert len(log.jobs) == work.count(None)
            assert log.recover().entries == [entry(1), *entries]

    run(scenario)


def test_an_idle_writer_releases_at_once_and_reports_only_a_failure():
    async def scenario(folder):
        log = Log(folder)
        await log.write(1, 2, size=3000)
        log.writer.release(1)
        await log.until(lambda: len(segments(folder)) == 1)
        log.writer.release(3)
        await log.close()
        assert (log.done, len(log.groups)) == ([1, 2], 2)
        assert [type(error) for error in log.errors] == [ValueError]

    run(scenario)


def test_a_batch_that_cannot_follow_ends_the_writer():
    async def scenario(folder):
        log = Log(folder)
        log.writer.submit(1, batch(2))
        log.writer.submit(2, batch(1))
        await log.close()
        assert [type(error) for error in log.errors] == [ValueError]
        assert log.done == log.recover().entries == []

    run(scenario)


@pytest.mark.parametrize("size", [0, LOOP_BYTES // 2 - 1000, LOOP_BYTES, LOOP_BYTES + 1])
def test_the_ring_takes_every_group_up_to_the_limit_of_the_loop(size):
    async def scenario(folder):
        log, entries = Log(folder, segment_bytes=1 << 20), [(1, 0, bytes(size))]
        log.writer.submit(1, Batch(None, 1, entries))
        assert (log.ring.busy, len(log.jobs)) == ((True, 0) if size <= LOOP_BYTES else (False, 1))
        assert not log.done
        await log.close()
        assert (log.done, log.recover().entries) == ([1], entries)

    run(scenario)


def test_the_next_write_starts_before_the_last_is_reported():
    async def scenario(folder):
        writing = []
        log = Log(folder, metrics=lambda *_: writing.append(log.ring.busy))
        log.writer.submit(1, batch(1))
        log.writer.submit(2, batch(2))
        await log.close()
        assert writing == [True, False]

    run(scenario)


def test_metrics_give_the_size_and_the_times_of_preparing_and_of_writing(monkeypatch):
    monkeypatch.setattr(ring_writer, "perf_counter", iter([100, 102, 107]).__next__)

    async def scenario(folder):
        log = Log(folder)
        await log.write(1)
        await log.close()
        start, end = frames(segments(folder)[0].read_bytes())[-1]
        assert log.groups == [(end - start, 2, 5)]

    run(scenario)


def test_a_wakeup_without_a_result_reports_nothing(monkeypatch):
    async def scenario(folder):
        log = Log(folder)
        log.writer.submit(1, batch(1))
        log.ring.wait()
        with monkeypatch.context() as patch:
            patch.setattr(Ring, "finished", False)
            for _ in range(3):
                await asyncio.sleep(0)
        assert not log.done
        await log.close()
        assert log.done == [1]

    run(scenario)


def test_a_closed_writer_leaves_no_thread_reader_or_ring():
    async def scenario(folder):
        others = set(threading.enumerate())
        log = Log(folder)
        await log.close()
        assert set(threading.enumerate()) <= others
        assert not asyncio.get_running_loop().remove_reader(log.ring)
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(log.ring.fileno())

    run(scenario)


def test_batches_that_would_overflow_the_ring_wait_for_later_groups():
    """Hard states have no entries, so the bytes of entries do not limit their group."""

    async def scenario(folder):
        log, last = Log(folder, segment_bytes=4 << 20), CAPACITY // 20
        for token in range(1, last + 1):
            log.writer.submit(token, Batch(HardState(token, 0, 0)))
        await log.close()
        assert (log.errors, log.jobs) == ([], [])
        assert log.done == [*range(1, last, GROUP_BATCHES), last]
        assert log.recover().hard_state.term == last

    run(scenario)


def test_the_thread_writes_a_batch_whose_frame_exceeds_the_ring():
    async def scenario(folder):
        log, entries = Log(folder, segment_bytes=4 << 20), [(1, 0, b"")] * (CAPACITY // 4)
        log.writer.submit(1, Batch(None, 1, entries))
        await log.close()
        assert (log.errors, log.done, len(log.jobs)) == ([], [1], 1)
        assert log.recover().entries == entries

    run(scenario)


@contextmanager
def cancelled_write(log, token, monkeypatch):
    """Start a write that reaches no file, and whose result is that of a missing worker."""
    with replaced_descriptor(segments(log.folder)[-1].name, "/dev/null"):
        log.writer.submit(token, batch(token))
        log.ring.wait()
    with monkeypatch.context() as patch:
        patch.setattr(ring, "_RESULT", SimpleNamespace(unpack_from=lambda *_: (-errno.ECANCELED,)))
        yield


def test_the_thread_takes_over_in_order_once_no_worker_can_start(monkeypatch, caplog):
    async def scenario(folder):
        log = Log(folder)
        await log.write(1)
        with cancelled_write(log, 2, monkeypatch):
            log.writer.submit(3, batch(3))
            await log.close()
        assert (log.errors, log.done, len(log.jobs)) == ([], [1, 2, 3], 2)
        assert caplog.text.count("cannot start a worker") == 1
        assert log.recover().entries == [entry(1), entry(2), entry(3)]

    run(scenario)


def test_a_disk_error_after_a_cancelled_write_is_reported(monkeypatch):
    async def scenario(folder):
        log, name = Log(folder), segments(folder)[-1].name
        with cancelled_write(log, 1, monkeypatch), replaced_descriptor(name, "/dev/full"):
            await log.until(lambda: log.errors)
        await log.close()
        assert "No space left on device" in str(*log.errors)
        assert log.done == []

    run(scenario)
