"""A backend in memory with the same interface as LMDB's, for simulation and for fast tests.

It keeps committed and uncommitted data apart, so that `crash` can drop the latter. Nothing here
touches the disk: new files go to the `files` that the backend was given. A scan copies its range,
which is fine for the sizes of a simulation.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import TYPE_CHECKING

from sortedcontainers import SortedDict

from kvstore.server.storage.backend.contract import (
    TABLES,
    Absent,
    WriteBuffer,
    Writes,
    merge,
    never,
)
from kvstore.server.storage.errors import BackendFailed, CopyFailed
from kvstore.server.storage.free_space import MARGIN_BYTES

if TYPE_CHECKING:
    from os import PathLike


class MemoryBackend:
    """A backend in memory; see `backend.Backend`. `files` is the disk that `new_file` writes to."""

    def __init__(self, files: dict[str, MemoryBackend] | None = None) -> None:
        self.files: dict[str, MemoryBackend] = {} if files is None else files
        self._tables: dict[str, SortedDict[bytes, bytes]] = {t: SortedDict() for t in TABLES}
        self._bytes = 0
        """Size of committed keys and values."""
        self._buffer = WriteBuffer()
        self._committed = False
        self._closed = False
        self.free_bytes = sys.maxsize
        """Free space on the simulated disk. The simulation sets it, and writes do not reduce it."""
        self.peak_bytes: int | None = None
        """If set, `size` returns this high-water mark since the last `pack`, like a real file."""

    @property
    def pending_bytes(self) -> int:
        return self._buffer.bytes

    @property
    def uncommitted_bytes(self) -> int:
        return self._buffer.bytes + self._buffer.frozen_bytes

    @property
    def pending_ops(self) -> int:
        return self._buffer.ops

    def get(self, table: str, key: bytes) -> bytes | None:
        value = self._buffer.get(table, key)
        if isinstance(value, Absent):
            stored: bytes | None = self._tables[table].get(key)
            return stored
        return value

    def get_many(self, table: str, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(table, key) for key in keys]

    def put(self, table: str, key: bytes, value: bytes) -> None:
        self._buffer.put(table, key, value)

    def put_many(self, table: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        self._buffer.put_many(table, keys, values)

    def delete(self, table: str, key: bytes) -> None:
        self._buffer.put(table, key, None)

    def scan(
        self, table: str, start: bytes, end: bytes | None, limit: int | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        stored = self._tables[table]
        keys = stored.irange(start, end, inclusive=(True, False))
        pairs = [(key, stored[key]) for key in keys]
        overlay = self._buffer.overlay(table, start, end, limit)
        return islice(merge(iter(pairs), overlay), limit)

    def commit(self) -> None:
        write = self.freeze()
        if write is not None:
            write()
            self.thaw()

    def freeze(self) -> Callable[[], None] | None:
        frozen = self._buffer.freeze()
        return None if frozen is None else lambda: self._write(frozen)

    def thaw(self) -> None:
        if not self._committed:
            raise RuntimeError("the frozen writes are not committed yet")
        self._committed = False
        self._buffer.thaw()

    def size(self) -> int:
        return max(self._bytes, self.peak_bytes or 0)

    def size_in_use(self) -> int:
        return self._bytes

    @property
    def capacity(self) -> int:
        return sys.maxsize

    @property
    def overhead(self) -> int:
        return 0

    def free_space(self) -> int:
        return self.free_bytes

    def last_commit(self) -> MemoryBackend:
        return self.crash()

    def new_file(self, path: str, size: int) -> MemoryFile:
        if self.free_bytes < size + MARGIN_BYTES:
            raise CopyFailed(path, "no space left on device")
        return MemoryFile(self.files, path)

    def replace(self, path: str | PathLike[str]) -> NoFile:
        """Replace this backend's content with that of `files[path]`.

        Pending writes are dropped. No commit may be in progress. The file at `path` is moved.
        """
        content = self.files.pop(str(path))
        self._tables = content._tables
        self._bytes = content._bytes
        self._buffer = WriteBuffer()
        self._committed = False
        return NoFile()

    def open_reads(self) -> int:
        return 0

    @contextmanager
    def pinned_file(self) -> Iterator[int]:
        """Raise CopyFailed, because there is no file."""
        raise CopyFailed("memory", "this backend has no file")
        yield -1

    def pack(self, stop: Callable[[], bool] = never) -> None:
        """Only check the free space, because memory needs no packing. See `LmdbBackend.pack`."""
        if self.free_bytes < MARGIN_BYTES:
            raise CopyFailed("db", "no space left on device")

    def switch(self) -> NoFile:
        """Reset `peak_bytes`, the only effect that packing has here. See `LmdbBackend.switch`."""
        self.peak_bytes = self.peak_bytes and 0
        return NoFile()

    def close(self) -> None:
        self._closed = True

    def crash(self) -> MemoryBackend:
        """Return what a restart would find: a separate backend with only the committed data."""
        survivor = MemoryBackend(self.files)
        survivor._tables = {name: table.copy() for name, table in self._tables.items()}
        survivor._bytes = self._bytes
        survivor.free_bytes = self.free_bytes
        survivor.peak_bytes = self.peak_bytes
        return survivor

    def _write(self, frozen: Writes) -> None:
        if self._closed:
            raise BackendFailed("commit", "memory", "the backend is closed")
        for table, changes in frozen.items():
            stored = self._tables[table]
            for key, value in changes.items():
                old_value = stored.get(key)
                if old_value is not None:
                    self._bytes -= len(key) + len(old_value)
                if value is None:
                    stored.pop(key, None)
                else:
                    stored[key] = value
                    self._bytes += len(key) + len(value)
        if self.peak_bytes is not None:
            self.peak_bytes = self.size()
        self._committed = True


class NoFile:
    in_use = False

    def close(self) -> None:
        pass


class MemoryFile:
    """A file in memory; see `backend.NewFile`."""

    def __init__(self, files: dict[str, MemoryBackend], path: str) -> None:
        if path in files:
            raise CopyFailed(path, "File exists")
        self._files = files
        self._path = path
        self._content = files[path] = MemoryBackend(files)

    def append(self, table: str, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        for key, value in pairs:
            self._content.put(table, key, value)

    def finish(self) -> MemoryBackend:
        self._content.commit()
        return self._content.last_commit()

    def discard(self) -> None:
        self._files.pop(self._path, None)
