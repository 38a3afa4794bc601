"""A compaction pauses after each batch of revisions, whatever their size."""

import asyncio
from types import SimpleNamespace

import pytest

from kvstore.server.maintenance import compaction
from tests.server.main.running import compact, put, run_member, until


@pytest.fixture
def pauses(monkeypatch):
    """Count the pauses of compactions. They are shorter than any tick."""
    counted = []

    async def sleep(seconds):
        if seconds == 0.01:
            counted.append(seconds)
        await asyncio.sleep(seconds)

    monkeypatch.setattr(compaction, "asyncio", SimpleNamespace(**{**vars(asyncio), "sleep": sleep}))
    return counted


async def compacted(parts):
    await compact(parts)
    await until(lambda: parts.store.finished_compact_revision == parts.store.compact_revision)


def test_large_values_take_many_steps_but_few_pauses(tmp_path, pauses):
    async def scenario(parts):
        for number in range(20):
            await put(parts, b"%d" % number, 1 << 20)
        await compacted(parts)
        assert parts.store.scanned_revisions == 40
        assert len(pauses) < 5

    run_member(tmp_path, scenario)


def test_many_revisions_take_a_pause_for_each_batch(tmp_path, pauses):
    async def scenario(parts):
        for _ in range(6):
            await asyncio.gather(*(put(parts, b"k", 1) for _ in range(500)))
        await compacted(parts)
        assert len(pauses) >= 5  # three batches each to hash and to remove

    run_member(tmp_path, scenario)


def test_a_compaction_that_waits_for_a_reader_pauses_and_then_goes_on(tmp_path, pauses):
    async def scenario(parts):
        for _ in range(5):
            await put(parts, b"k", 1)
        with parts.store.pinned(2):
            compacting = asyncio.ensure_future(compacted(parts))
            await until(lambda: len(pauses) > 5)
            assert not compacting.done()
        await compacting

    run_member(tmp_path, scenario)
