"""The log without syncs: written before it is reported, in order, and after an error not at all."""

import asyncio
import errno
import threading
from random import Random

import pytest

from kvstore.server.storage.errors import WalFailed
from kvstore.server.storage.wal import direct_writer
from kvstore.server.storage.wal.direct_writer import DirectWriter
from kvstore.server.storage.wal.log import Wal
from kvstore.server.storage.wal.replay import replay
from tests.server.storage.wal.disk import failure
from tests.server.storage.wal.files import METADATA, batch

LOOP_BYTES = 1000


@pytest.fixture(autouse=True)
def small_groups(monkeypatch):
    monkeypatch.setattr(direct_writer, "LOOP_BYTES", LOOP_BYTES)


def run(disk, story):
    """Return the errors, and each reported token with the last index written by then."""
    reports, errors = [], []

    def done(token):
        reports.append((token, wal._state.last_index))

    async def main():
        writer = DirectWriter(wal, asyncio.get_running_loop().call_soon, done, errors.append)
        await story(writer, reports)
        await asyncio.wait_for(writer.close(), 10)

    wal = Wal.create(disk.directory, METADATA, segment_bytes=4096)
    wal.stop_syncing()
    asyncio.run(main())
    return errors, reports


@pytest.mark.parametrize("seed", range(5))
def test_batches_are_reported_in_order_and_only_after_their_write(disk, seed):
    random, entries = Random(seed), []

    async def story(writer, reports):
        for token in range(1, 60):
            before, new = len(reports), batch(token, size=random.choice([20, 300, 300, 1500]))
            entries.extend(new.entries)
            writer.submit(token, new)
            assert len(reports) == before, "the caller is not ready for a report"
            if random.random() < 0.1:
                writer.release(0)
            if random.random() < 0.7:
                await writer._idle.wait()

    errors, reports = run(disk, story)
    assert (errors, reports[-1]) == ([], (59, 59))
    assert reports == sorted(set(reports))
    assert all(token <= written for token, written in reports)
    assert replay(disk.after_power_cut(lambda: True)).entries == entries


def test_the_loop_writes_only_small_groups_that_fit_the_segment(disk):
    on_loop = {}

    async def story(writer, _):
        for token, size in enumerate([LOOP_BYTES, LOOP_BYTES + 1, 900, LOOP_BYTES, 20], start=1):
            disk.before = lambda call, path, token=token: on_loop.setdefault(token, set()).add(
                threading.current_thread() is threading.main_thread()
            )
            writer.submit(token, batch(token, size=size))
            await writer._idle.wait()

    run(disk, story)
    assert list(on_loop.values()) == [{True}, {False}, {True}, {False}, {True}]


@pytest.mark.parametrize("size", [20, 1500, 5000])
def test_after_a_failed_write_nothing_is_reported_or_tried(disk, size):
    calls = []

    def fail(call, path):
        calls.append(call)
        raise failure(errno.ENOSPC)

    async def story(writer, _):
        disk.before = fail
        writer.submit(1, batch(1, size=size))
        writer.submit(2, batch(2))

    (error,), reports = run(disk, story)
    assert isinstance(error, WalFailed)
    assert (reports, len(calls)) == ([], 1)
