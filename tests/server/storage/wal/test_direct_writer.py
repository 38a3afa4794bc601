"""The log without syncs: written before it is reported, in order, and after an error not at all."""

import asyncio
import errno
import os
import threading
from random import Random

import pytest

from kvstore.server.storage.errors import WalFailed
from kvstore.server.storage.wal import direct_writer
from kvstore.server.storage.wal.direct_writer import DirectWriter
from kvstore.server.storage.wal.log import Batch, Wal
from kvstore.server.storage.wal.replay import replay
from raft import SnapshotMeta
from tests.server.storage.wal.disk import failure
from tests.server.storage.wal.files import METADATA, batch

LOOP_BYTES = 1000


@pytest.fixture(autouse=True)
def small_groups(monkeypatch):
    monkeypatch.setattr(direct_writer, "LOOP_BYTES", LOOP_BYTES)


def run(disk, scenario):
    """Return the errors, and each reported token with the last index written by then."""
    reports, errors = [], []

    def done(token):
        reports.append((token, wal._state.last_index))

    async def main():
        writer = DirectWriter(wal, done, errors.append, lambda *_: None)
        async with asyncio.timeout(30):
            await scenario(writer, reports)
            await writer.close()

    wal = Wal.create(disk.directory, METADATA, segment_bytes=4096)
    wal.stop_syncing()
    asyncio.run(main())
    return errors, reports


@pytest.mark.parametrize("seed", range(5))
def test_batches_are_reported_in_order_and_only_after_their_write(disk, seed):
    random, entries = Random(seed), []

    async def scenario(writer, reports):
        for token in range(1, 60):
            before, new = len(reports), batch(token, size=random.choice([20, 300, 300, 1500]))
            entries.extend(new.entries)
            is_written = writer.submit(token, new)
            assert len(reports) == before, "the caller is not ready for a report"
            if is_written:
                reports.append((token, writer._wal._state.last_index))
            if random.random() < 0.1:
                writer.release(0)
            if random.random() < 0.7:
                await writer._idle.wait()

    errors, reports = run(disk, scenario)
    assert (errors, reports[-1]) == ([], (59, 59))
    assert reports == sorted(set(reports))
    assert all(token <= written for token, written in reports)
    assert replay(disk.after_power_cut(lambda: True)).entries == entries


def test_the_loop_writes_only_small_groups_that_fit_the_segment(disk):
    on_loop = {}

    async def scenario(writer, _):
        for token, size in enumerate([LOOP_BYTES, LOOP_BYTES + 1, 900, LOOP_BYTES, 20], start=1):
            disk.before = lambda call, path, token=token: on_loop.setdefault(token, set()).add(
                threading.current_thread() is threading.main_thread()
            )
            writer.submit(token, batch(token, size=size))
            await writer._idle.wait()

    run(disk, scenario)
    assert list(on_loop.values()) == [{True}, {False}, {True}, {False}, {True}]


@pytest.mark.parametrize("size", [20, 1500, 5000])
def test_after_a_failed_write_nothing_is_reported_or_tried(disk, size):
    calls = []

    def fail(call, path):
        calls.append(call)
        raise failure(errno.ENOSPC)

    async def scenario(writer, _):
        disk.before = fail
        assert not writer.submit(1, batch(1, size=size))
        assert not writer.submit(2, batch(2))

    (error,), reports = run(disk, scenario)
    assert isinstance(error, WalFailed)
    assert (reports, len(calls)) == ([], 1)


def test_a_snapshot_is_reported_in_an_event_of_its_own(disk):
    async def scenario(writer, _):
        assert not writer.submit(1, Batch(snapshot=SnapshotMeta(9, 1)))

    assert run(disk, scenario) == ([], [(1, 9)])


def test_a_short_write_is_completed(disk, monkeypatch):
    async def scenario(writer, _):
        assert writer.submit(1, batch(1))
        assert writer.submit(2, batch(2))

    short = "kvstore.server.storage.wal.log.write_parts"
    monkeypatch.setattr(short, lambda fd, parts, offset: os.pwrite(fd, parts[0], offset))
    run(disk, scenario)
    assert replay(disk.after_power_cut(lambda: True)).entries == batch(1, count=2).entries
