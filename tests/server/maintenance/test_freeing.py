"""The event loop never frees a database file: that takes up to a second per gigabyte."""

import asyncio
import contextlib
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest
from sortedcontainers import SortedList

from kvstore.server.maintenance import freeing
from kvstore.server.maintenance.backups import Backups
from kvstore.server.maintenance.reclaimable_space import ReclaimableSpace
from kvstore.server.storage.backend.contract import REVISIONS
from tests.server.main.running import put, run_member, until


def nameless(folder):
    """Return the inodes of the deleted files that this process keeps in a folder."""
    found = set()
    for link in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            name = os.readlink(link)
            if name.startswith(str(folder)) and name.endswith("(deleted)"):
                found.add(link.stat().st_ino)
    return found


class HeldPool(ThreadPoolExecutor):
    """Worker threads that a test can keep from starting jobs."""

    def __init__(self):
        super().__init__()
        self.may_work = threading.Event()
        self.may_work.set()

    def submit(self, work, *arguments):
        return super().submit(lambda: self.may_work.wait(60) and work(*arguments))


async def backup(parts):
    thread = parts.thread
    backups = Backups(
        Path(parts.config.data_dir), parts.store.backend, thread.reading_commit, thread.lock, float
    )
    async with backups.open():
        yield


async def scan(parts):
    with contextlib.closing(parts.store.backend.scan(REVISIONS, b"", None)) as pairs:
        next(pairs)
        yield


async def commit(parts):
    with contextlib.closing(parts.store.backend.last_commit()):
        yield


async def pin(parts):
    with parts.store.backend.pinned_file():
        yield


@pytest.mark.medium
@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="needs /proc")
@pytest.mark.parametrize("seed", range(6))
def test_only_worker_threads_free_files_whichever_reader_ends_last(tmp_path, seed):
    random = Random(seed)
    kinds = [scan, commit, pin] * 2 + [backup] * (seed % 2)

    async def scenario(parts):
        pool, readers = HeldPool(), []
        asyncio.get_running_loop().set_default_executor(pool)
        await put(parts, b"k", 100)
        await parts.thread.commit()
        for kind in random.sample(kinds, len(kinds)):
            readers.append(kind(parts))
            await anext(readers[-1])
            if random.random() < 0.4 or len(readers) == len(kinds):
                await parts.thread.defragment(lambda: False)
        kept = nameless(tmp_path)
        assert kept

        pool.may_work.clear()
        try:
            random.shuffle(readers)
            ends = [asyncio.ensure_future(anext(reader, None)) for reader in readers]
            await until(lambda: sum(end.done() for end in ends) >= 6)
            await put(parts, b"k", 100)
            await parts.thread.commit()
            assert nameless(tmp_path) == kept
            assert parts.thread.reclaimable
        finally:
            pool.may_work.set()
        await asyncio.gather(*ends)
        await until(lambda: not parts.thread.reclaimable)
        assert nameless(tmp_path) == set()

    run_member(tmp_path, scenario)


def test_a_reclaim_waits_for_space_that_is_being_freed():
    """Else the commit that needs the space would find the disk full."""
    began, may_end, ended = threading.Event(), threading.Event(), []

    def free():
        began.set()
        ended.append(may_end.wait(60))

    async def occupy(reclaimable):
        async with reclaimable.until_reclaimed(OSError):
            await freeing.in_thread(free)

    async def scenario():
        reclaimable = ReclaimableSpace()
        occupant = asyncio.ensure_future(occupy(reclaimable))
        await until(began.is_set)
        reclaim = asyncio.ensure_future(reclaimable.reclaim())
        await until(occupant.cancelling)
        for _ in range(10):
            await asyncio.sleep(0)
        assert not reclaim.done()
        may_end.set()
        await reclaim
        assert ended == [True]
        with pytest.raises(OSError, match="no space"):
            await occupant

    asyncio.run(scenario())


def test_emptying_leaves_nothing_in_any_kind_of_container():
    containers = [dict.fromkeys(range(9)), SortedList(range(3000)), {}]
    freeing.empty(containers)
    assert list(map(len, containers)) == [0, 0, 0]
