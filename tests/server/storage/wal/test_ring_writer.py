"""The log by way of io_uring: in order, in groups, and after an error not at all."""

from __future__ import annotations

import asyncio
import os
import tempfile
import threading
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.server.storage.errors import WalFailed
from kvstore.server.storage.ring import Ring, open_ring
from kvstore.server.storage.wal.log import Wal
from kvstore.server.storage.wal.ring_writer import CAPACITY, LOOP_BYTES, RingWriter
from tests.server.storage.wal.files import METADATA, batch, entry, replaced_descriptor, segments

pytestmark = pytest.mark.skipif(open_ring(1) is None, reason="this system gives us no io_uring")

PATIENCE_S = 30
"""Seconds after which a report that did not come is called missing."""


class Log:
    """A log in a folder with its writer, and what that has reported."""

    def __init__(self, folder: Path, segment_bytes: int = 4096, **options: int):
        self.folder = folder
        self.wal = Wal.create(folder, METADATA, segment_bytes=segment_bytes)
        self.ring = Ring(CAPACITY)
        self.done: list[int] = []
        self.errors: list[BaseException] = []
        self.sizes: list[int] = []
        self.writer = RingWriter(
            self.wal, self.ring, self.done.append, self.errors.append,
            metrics=lambda size, *_: self.sizes.append(size), **options,
        )  # fmt: skip

    async def until(self, condition):
        while not condition():
            await asyncio.sleep(0.001)

    async def write(self, *tokens, size=30):
        """Write batches one after the other."""
        for token in tokens:
            self.writer.submit(token, batch(token, size=size))
            await self.until(lambda token=token: self.done and self.done[-1] == token)

    def recover(self):
        wal, recovered = Wal.open(self.folder)
        wal.close()
        return recovered


def run(story):
    """Run a story in a folder of its own."""
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(asyncio.wait_for(story(Path(folder)), PATIENCE_S))


def test_what_queues_up_during_a_write_becomes_one_group():
    async def story(folder):
        log = Log(folder)
        for token in range(1, 51):
            log.writer.submit(token, batch(token))
        await log.writer.close()
        assert log.done == [1, 50]
        assert len(log.sizes) == 2
        assert log.recover().entries == [entry(i) for i in range(1, 51)]

    run(story)


SIZES = st.one_of(st.integers(20, 3000), st.integers(LOOP_BYTES - 200, LOOP_BYTES + 200))


@settings(deadline=None, max_examples=30)
@given(steps=st.lists(st.tuples(SIZES, st.booleans(), st.booleans()), min_size=1, max_size=25))
def test_the_log_has_all_entries_in_order_whoever_wrote_them(steps):
    """Small groups go through the ring, large ones and new segments through the thread."""

    async def story(folder):
        log = Log(folder)
        released = 0
        for token, (size, wait, release) in enumerate(steps, start=1):
            log.writer.submit(token, batch(token, size=size))
            if wait:
                await log.until(lambda token=token: log.done and log.done[-1] == token)
                if release:
                    log.writer.release(token)
                    released = token
        await log.writer.close()
        assert log.errors == []
        assert log.done == sorted(set(log.done))
        assert log.done[-1] == len(steps)
        recovered = log.recover()
        first = recovered.snapshot.index + 1
        assert first <= released + 1
        expected = [entry(i, size) for i, (size, _, _) in enumerate(steps, start=1)]
        assert recovered.entries == expected[first - 1 :]

    run(story)


def test_a_group_ends_at_its_limit():
    async def story(folder):
        log = Log(folder, group_bytes=1000)
        for token in range(1, 8):
            log.writer.submit(token, batch(token, size=500))
        await log.writer.close()
        assert log.done == [1, 3, 5, 7]

    run(story)


def test_old_segments_go_between_two_groups():
    async def story(folder):
        log = Log(folder)
        await log.write(*range(1, 101), size=200)
        assert len(segments(folder)) > 2
        log.writer.release(90)
        log.writer.submit(101, batch(101))
        await log.writer.close()
        recovered = log.recover()
        assert 0 < recovered.snapshot.index <= 90
        assert recovered.entries[-1] == entry(101)

    run(story)


def test_old_segments_stay_once_the_log_is_closed():
    """The last commit of a member that stops may make some superfluous."""

    async def story(folder):
        log = Log(folder)
        await log.write(*range(1, 101), size=200)
        await log.writer.close()
        before = segments(folder)
        log.writer.release(90)
        assert segments(folder) == before

    run(story)


@pytest.mark.parametrize("size", [30, LOOP_BYTES + 1], ids=["by the ring", "by the thread"])
def test_after_an_error_nothing_is_reported_any_more(size):
    """Scenario 32: never acknowledged, never retried."""

    async def story(folder):
        log = Log(folder, segment_bytes=1 << 20)
        await log.write(1)
        with replaced_descriptor(segments(folder)[-1].name, "/dev/full"):
            log.writer.submit(2, batch(2, size=size))
            log.writer.submit(3, batch(3))
            await log.until(lambda: log.errors)
        log.writer.submit(4, batch(2))
        await log.writer.close()
        (error,) = log.errors
        assert isinstance(error, WalFailed)
        assert "No space left on device" in str(error)
        assert log.done == [1]
        assert log.recover().entries == [entry(1)]

    run(story)


def test_a_large_group_needs_no_new_thread(monkeypatch):
    """The system may not allow any more: containers have a limit."""

    async def story(folder):
        log = Log(folder)
        monkeypatch.setattr(threading.Thread, "start", lambda _: pytest.fail("a new thread"))
        await log.write(1, size=LOOP_BYTES + 1)
        await log.writer.close()
        assert log.recover().entries == [entry(1, LOOP_BYTES + 1)]

    run(story)


def test_a_thread_writes_if_the_kernel_refuses(caplog):
    """As it does while syncs are made to fail or to take longer: see `jepsen.strace`."""

    async def story(folder):
        log = Log(folder)
        await log.write(1)
        working = os.dup(log.ring.fileno())
        other = os.open("/dev/null", os.O_RDWR)
        os.dup2(other, log.ring.fileno(), inheritable=False)
        os.close(other)
        await log.write(*range(2, 19))
        assert caplog.text.count("io_uring refuses") == 1
        os.dup2(working, log.ring.fileno(), inheritable=False)
        os.close(working)
        log.writer.submit(19, batch(19))
        assert log.ring.busy
        await log.writer.close()
        assert log.errors == []
        assert log.recover().entries == [entry(i) for i in range(1, 20)]

    run(story)
