"""Runs the simulation on real files: the server's own WAL and LMDB instead of their models.

A seed gives the same trace with and without files. The WAL model still decides what is durable and
when, the files mirror it, and at each start the recovered WAL must match the model. So any
difference is a bug in the WAL or in the model. A write that a crash loses is torn: some of its
512-byte sectors reach the disk. Unsynced directory entries may be lost too (see `names`).

The trade-off: a run takes a tenth longer with files in memory, far longer where there is no
/dev/shm, so only some seeds use files.
"""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from random import Random

from kvstore.server.storage.backend.contract import TABLES, never
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.storage.backend.pack import PackedFile
from kvstore.server.storage.backend.readonly import SUMS, LmdbCommit
from kvstore.server.storage.errors import CopyFailed
from kvstore.server.storage.free_space import MARGIN_BYTES
from kvstore.server.storage.wal.frame import SECTOR_BYTES
from kvstore.server.storage.wal.log import Batch, Recovered, Wal
from kvstore.server.storage.wal.replay import LogState
from kvstore.testing.simulation.machines.disk import Disk
from kvstore.testing.simulation.machines.loop import Violation
from kvstore.testing.simulation.machines.names import Names
from raft import SnapshotMeta

SEGMENT_BYTES = 16 << 10
"""Size of a WAL segment: small, so that segments are sealed and released often."""
MAP_BYTES = 1 << 30
_BACKEND = "db"


class StoredFiles:
    """The snapshot files beside a backend, with a subset of `MemoryBackend.files`' interface."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def __contains__(self, path: str) -> bool:
        return os.path.exists(path)

    def __iter__(self) -> Iterator[str]:
        backend = (_BACKEND, f"{_BACKEND}-lock")
        return iter(sorted(str(p) for p in self._folder.iterdir() if p.name not in backend))

    def clear(self) -> None:
        for path in self:
            os.unlink(path)


class FileCommit(LmdbCommit):
    """Reports its size as `MemoryBackend` does, so that responses are equally long with both."""

    def size(self) -> int:
        pairs = (pair for table in TABLES for pair in self.scan(table, b"", None))
        return sum(len(key) + len(value) for key, value in pairs)


class FileBackend(LmdbBackend):
    """The server's backend, plus the `MemoryBackend` methods that the simulation uses."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder / _BACKEND, MAP_BYTES)
        self._folder = folder
        self.files = StoredFiles(folder)
        self.free_bytes = sys.maxsize
        """Free space on the simulated disk, as in `MemoryBackend`."""
        self._cached_size: tuple[object, int, int] = None, 0, 0
        """The cache of `size_in_use`: LMDB environment, transaction id and size."""

    @classmethod
    def create(cls, folder: Path, content: MemoryBackend) -> FileBackend:
        """Create an LMDB backend in `folder`, and copy `content` into it."""
        folder.mkdir(parents=True)
        backend = cls(folder)
        for table in TABLES:
            for key, value in content.scan(table, b"", None):
                backend.put(table, key, value)
        backend.commit()
        return backend

    def crash(self) -> FileBackend:
        """Drop uncommitted writes as a crash would, and return the reopened backend."""
        self.close()
        reopened = FileBackend(self._folder)
        reopened.free_bytes = self.free_bytes
        return reopened

    def free_space(self) -> int:
        return self.free_bytes

    @property
    def overhead(self) -> int:
        return 0  # to match `MemoryBackend`

    def size(self) -> int:
        return self.size_in_use()

    def size_in_use(self) -> int:
        last_txn: int = self._env.info()["last_txnid"]
        env, transaction, size = self._cached_size
        if env is not self._env or transaction != last_txn:
            with closing(self.last_commit()) as commit:
                size = commit.size()
            self._cached_size = self._env, last_txn, size
        return size

    def last_commit(self) -> FileCommit:
        tables = {table: self._tables[table][0] for table in TABLES}
        return FileCommit(self._env.begin(), tables, self._tables[SUMS][0], self._page_bytes())

    def new_file(self, path: str, size: int) -> PackedFile:
        self._require_free_space(path, size)
        return super().new_file(path, size)

    def pack(self, stop: Callable[[], bool] = never) -> None:
        self._require_free_space(_BACKEND, 0)
        super().pack(stop)

    def _require_free_space(self, path: str, size: int) -> None:
        if self.free_bytes < size + MARGIN_BYTES:
            # Shorten the path: the error goes to a peer, and its length would change the run.
            raise CopyFailed("/".join(Path(path).parts[-2:]), "no space left on device")


class FileDisk(Disk):
    """Mirrors the WAL model in a real WAL, and checks that the two agree."""

    def __init__(self, start: LogState, folder: Path, random: Random) -> None:
        super().__init__(start)
        self._folder = str(folder)
        self._random = random
        self._names = Names(folder, random)
        snapshot = SnapshotMeta(start.last_index, start.last_term, start.conf_state)
        with self._names.watched():
            self._wal = Wal.create(
                self._folder,
                b"simulated",
                hard_state=start.hard_state,
                snapshot=snapshot,
                segment_bytes=SEGMENT_BYTES,
            )

    def append(self, batches: list[Batch]) -> None:
        super().append(batches)
        with self._names.watched():
            self._wal.append(batches)

    def release(self, index: int) -> None:
        super().release(index)
        with self._names.watched():
            self._wal.release(index)

    def tear(self, batches: Sequence[Batch]) -> None:
        """Write a group, then zero some of its sectors, as if they had never reached the disk."""
        with self._names.watched():
            size = self._wal.append(batches).size
        tail = self._wal._tail
        assert tail is not None
        end = tail.offset
        start = end - size
        sectors = range(start // SECTOR_BYTES, (end - 1) // SECTOR_BYTES + 1)
        lost = self._random.sample(sectors, self._random.randint(1, len(sectors)))
        before = os.pread(tail.fd, size, start)
        for sector in lost:
            self._zero_range(tail.fd, max(start, sector * SECTOR_BYTES),
                       min(end, (sector + 1) * SECTOR_BYTES))  # fmt: skip
        if os.pread(tail.fd, size, start) == before:  # the lost sectors were zero anyway
            self._zero_range(tail.fd, start, min(end, (sectors[0] + 1) * SECTOR_BYTES))

    @staticmethod
    def _zero_range(descriptor: int, start: int, end: int) -> None:
        os.pwrite(descriptor, bytes(end - start), start)

    def crash(self) -> None:
        self._names.crash()

    def recover(self) -> Recovered:
        """Return the model's log. Raises Violation if the real WAL recovers a different log."""
        expected = super().recover()
        self._wal.close()
        with self._names.watched():
            self._wal, found = Wal.open(self._folder, segment_bytes=SEGMENT_BYTES)
        # The two logs release segments at different times, so compare only their common suffix.
        base = max(expected.snapshot.index, found.snapshot.index)
        wanted = expected.entries[base - expected.snapshot.index :]
        read = found.entries[base - found.snapshot.index :]
        if (read, found.hard_state) != (wanted, expected.hard_state):
            raise Violation(
                f"the log reads back {found.hard_state} and {read} behind {base} instead of"
                f" {expected.hard_state} and {wanted}"
            )
        return expected

    def close(self) -> None:
        self._wal.close()
