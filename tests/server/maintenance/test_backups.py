"""Backups of a store while it is written, packed, damaged, or its disk is full."""

import asyncio
import contextlib
import hashlib
import os
import signal
from collections.abc import AsyncIterator, Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from kvstore.api.errors import EtcdError
from kvstore.server.bbolt.check import check
from kvstore.server.bbolt.reader import Database
from kvstore.server.maintenance import backups as backups_module
from kvstore.server.maintenance import conversion
from kvstore.server.maintenance.backups import Backups, FileBackup, PipedBackup
from kvstore.server.maintenance.reclaimable_space import Failure, ReclaimableSpace
from kvstore.server.mvcc.keyvalue import encode_key_value, mod_revision_field, revision_key
from kvstore.server.services.snapshot import Backup
from kvstore.server.storage.backend.contract import META, REVISIONS
from kvstore.server.storage.backend.lmdb import LmdbBackend

pytestmark = pytest.mark.medium

COUNT = 20_000
FEW = 500


class Store:
    """A backend and what takes backups of it, as in a server but without one."""

    def __init__(self, folder: Path) -> None:
        self.backend = LmdbBackend(folder / "db")
        self.commits = asyncio.Lock()
        self.folder = folder
        self.times: list[float] = []
        self.reclaimable = ReclaimableSpace()
        self.backups = Backups(folder, self.backend, self.reading, self.commits, self.times.append)

    def fill(self, generation: int, count: int = COUNT) -> None:
        """Write (and with a higher generation overwrite) all revisions."""
        value = b"generation %d" % generation
        for n in range(2, count + 2):
            stored = encode_key_value(b"k%06d" % n, n, mod_revision_field(n), 1, value, 0)
            self.backend.put(REVISIONS, revision_key(n, 0), stored)

    async def commit(self) -> None:
        async with self.commits:
            self.backend.commit()

    @contextlib.asynccontextmanager
    async def reading(self, failure: Failure) -> AsyncIterator[None]:
        await self.commit()
        async with self.reclaimable.until_reclaimed(failure):
            yield


def run(work: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(work, 120))


async def content(backup: Backup) -> bytes:
    data = b""
    while len(data) < backup.size:
        data += await backup.read(min(1 << 18, backup.size - len(data)))
    assert hashlib.sha256(data).digest() == await backup.digest()
    return data


def values(data: bytes) -> list[bytes]:
    """What the revisions in a backup hold."""
    database = Database(data)
    check(database)
    keys = next(bucket for name, bucket in database.buckets() if name == b"key")
    return [value for _, value in keys.items() if isinstance(value, bytes)]


def children() -> list[int]:
    """Processes that this one has started and not waited for."""
    found = []
    for task in Path("/proc/self/task").iterdir():
        with contextlib.suppress(FileNotFoundError):  # the thread has just ended
            found += map(int, (task / "children").read_text().split())
    return found


@pytest.fixture
def left() -> Callable[[], set[int]]:
    """Tells which processes were started since the test began and are not waited for."""
    before = set(children())
    return lambda: set(children()) - before


@pytest.fixture(params=[True, False], ids=["space", "no space"], autouse=True)
def space(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    """Whether the disk has space for a copy of the store."""
    monkeypatch.setattr(backups_module, "SPARE_BYTES", 0 if request.param else 1 << 60)
    return bool(request.param)


NO_SPACE_IS_LONG = pytest.mark.parametrize(
    "space",
    [True, pytest.param(False, marks=pytest.mark.long)],
    ids=["space", "no space"],
    indirect=True,
)


async def child() -> int:
    """Wait for the export's process."""
    before = set(children())
    while not (started := set(children()) - before):
        await asyncio.sleep(0.005)
    return started.pop()


@NO_SPACE_IS_LONG
@pytest.mark.long
def test_a_backup_is_of_one_point_in_time(tmp_path: Path) -> None:
    """MNT-25: everything is overwritten and the file is packed meanwhile; the backup shows none of
    it, and commits do not wait for its end."""

    async def work() -> None:
        store = Store(tmp_path)
        store.fill(0)
        opening = store.backups.open()
        taking = asyncio.ensure_future(opening.__aenter__())
        await child()
        commits = 0
        while not taking.done():
            store.fill(1)
            await store.commit()
            commits += 1
            if commits == 2:
                async with store.commits:
                    store.backend.pack()
                    store.backend.switch().close()
            await asyncio.sleep(0)
        backup = await taking
        found = values(await content(backup))
        assert len(found) == COUNT
        assert all(value.endswith(b"generation 0") for value in found)
        assert commits > 2
        await opening.__aexit__(None, None, None)
        assert len(store.times) == 1
        store.backend.close()

    run(work())


def test_a_backup_has_what_was_written_just_before_and_leaves_nothing_behind(
    tmp_path: Path, left: Callable[[], set[int]]
) -> None:
    async def work() -> None:
        store = Store(tmp_path)
        store.fill(7, count=1)
        async with store.backups.open() as backup:
            # At most a file whose name is gone by the time anybody could look at it.
            assert sorted(os.listdir(tmp_path)) == ["db", "db-lock"]
            assert values(await content(backup))[0].endswith(b"generation 7")
            assert backup.size % 512 == 0
        assert left() == set()
        store.backend.close()

    run(work())


def test_a_damaged_value_is_never_exported(tmp_path: Path) -> None:
    async def work() -> None:
        store = Store(tmp_path)
        store.fill(0, count=50)
        store.backend.commit()
        store.backend.close()
        path = tmp_path / "db"
        path.write_bytes(path.read_bytes().replace(b"k000020\x10", b"k000021\x10"))
        store = Store(tmp_path)
        with pytest.raises(EtcdError) as caught:
            async with store.backups.open():
                pass
        assert "could not take a snapshot: backend is corrupt: table 'revisions'" in str(
            caught.value.message
        )
        store.backend.close()

    run(work())


@NO_SPACE_IS_LONG
def test_a_process_that_is_killed_is_told_and_the_next_one_works(tmp_path: Path) -> None:
    async def work() -> None:
        store = Store(tmp_path)
        store.fill(0, FEW)
        opening = store.backups.open()
        taking = asyncio.ensure_future(opening.__aenter__())
        os.kill(await child(), signal.SIGKILL)
        with pytest.raises(EtcdError) as caught:
            await taking
        assert caught.value.message == "could not take a snapshot: it ended with -9"
        async with store.backups.open() as backup:
            assert len(values(await content(backup))) == FEW
        store.backend.close()

    run(work())


@NO_SPACE_IS_LONG
def test_who_gives_up_ends_the_process(tmp_path: Path, left: Callable[[], set[int]]) -> None:
    async def work() -> None:
        store = Store(tmp_path)
        store.fill(0, FEW)
        opening = store.backups.open()
        taking = asyncio.ensure_future(opening.__aenter__())
        await child()
        taking.cancel()
        with pytest.raises(asyncio.CancelledError):
            await taking
        assert left() == set()
        await store.commit()
        async with store.backups.open() as backup:
            assert len(values(await content(backup))) == FEW
        store.backend.close()

    run(work())


@pytest.mark.parametrize("space", [False], ids=["no space"], indirect=True)
@pytest.mark.long
def test_a_backup_that_has_no_space_is_sent_while_it_is_made(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limit is `SPARE_BYTES` beside the backup: the log is on the same disk."""

    async def work() -> None:
        store = Store(tmp_path)
        store.fill(0)
        async with store.backups.open() as backup:
            assert isinstance(backup, PipedBackup)
            assert backup.urgent is True
            data = await content(backup)
        assert len(values(data)) == COUNT
        monkeypatch.setattr(backups_module, "SPARE_BYTES", 0)
        async with store.backups.open() as backup:
            assert isinstance(backup, FileBackup)
            assert backup.urgent is False
            assert await content(backup) == data
        store.backend.close()

    run(work())


@pytest.mark.long
def test_a_backup_ends_when_the_member_needs_its_space(
    tmp_path: Path, left: Callable[[], set[int]]
) -> None:
    async def hold(store: Store, taken: asyncio.Event) -> None:
        async with store.backups.open():
            taken.set()
            await asyncio.Future()

    async def work() -> None:
        store, taken = Store(tmp_path), asyncio.Event()
        store.fill(0)
        holding = asyncio.ensure_future(hold(store, taken))
        await taken.wait()
        await store.reclaimable.reclaim()
        assert (left(), store.backend.open_reads()) == (set(), 1)
        with pytest.raises(EtcdError, match="no space left on device"):
            await holding
        store.backend.close()

    run(work())


def test_a_process_that_does_not_start_in_time_is_given_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, left: Callable[[], set[int]]
) -> None:
    """The limit is `OPEN_S`: commits wait no longer than that."""
    monkeypatch.setattr(conversion, "OPEN_S", 0.0)

    async def work() -> None:
        store = Store(tmp_path)
        with pytest.raises(EtcdError) as caught:
            async with store.backups.open():
                pass
        assert "did not open the backend within" in caught.value.message
        assert left() == set()
        store.backend.put(META, b"k", b"v")
        await store.commit()
        store.backend.close()

    run(work())
