"""The backend's interface: ordered tables of bytes whose changes become durable in commits.

This module has the protocol that the member core uses, the table names, and `WriteBuffer`, which
both backends share. A write goes to a buffer and can be read at once. `commit` makes all writes so
far durable atomically. So do `freeze` and `thaw`, with the commit on the writer thread between
them. After a crash, uncommitted writes are replayed from the log. So the applied index must be
written in the same commit as the data it describes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from heapq import merge as merge_sorted
from typing import TYPE_CHECKING, Final, Protocol

from sortedcontainers import SortedList

from kvstore.server.formats import DATABASE
from kvstore.server.storage.backend.changes import PART_KEYS, ManyChanges, in_order

if TYPE_CHECKING:
    from os import PathLike

REVISIONS: Final = "revisions"
LEASES: Final = "leases"
MEMBERS: Final = "members"
ALARMS: Final = "alarms"
META: Final = "meta"
AUTH: Final = "auth"
TABLES: Final = (REVISIONS, LEASES, MEMBERS, ALARMS, META, AUTH)

_FORMAT_KEY = b"format"

MAX_KEY_BYTES = 511
"""Maximum length of a table's key: LMDB's limit. User keys are never table keys and may be
longer."""

Changes = dict[bytes, bytes | None] | ManyChanges
Writes = dict[str, Changes]
"""Table -> key -> new value, or None for a deletion."""


def never() -> bool:
    return False


class Absent:
    """Type of `ABSENT`: the buffer has no entry for a key. (None means that the key is deleted.)"""


ABSENT: Final = Absent()


class Readable(Protocol):
    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value, or None. Raises `CorruptBackend`."""

    def scan(self, table: str, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over keys in [start, end) ascending, to the last key if `end` is None.

        The result reflects the time of the call: later writes and commits do not change it. The
        iterator may be consumed on another thread. Iterating raises `CorruptBackend`.
        """


def load_format(tables: Readable) -> int | None:
    """Return the stored format version, or None if there is none."""
    raw = tables.get(META, _FORMAT_KEY)
    return None if raw is None else int(raw)


class Commit(Readable, Protocol):
    """The state of one commit, unaffected by later commits, until it is closed.

    It may be read on another thread, but only by one at a time.
    """

    def size(self) -> int:
        """Return the approximate bytes that the content takes in a file of its own."""

    def close(self) -> None:
        """Release the commit. Until then, the backend grows instead of reusing its old pages."""


class NewFile(Protocol):
    """A backend file that is being filled with the content of another, for `Backend.replace`.

    All methods may be called on another thread, one at a time. They raise `CopyFailed` if there is
    no space or the pairs are not ascending. The file is then removed.
    """

    def append(self, table: str, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Add pairs whose keys come after all keys of the table."""

    def finish(self) -> Commit:
        """Make the file durable and return its content."""

    def discard(self) -> None:
        """Remove the file, finished or not."""


class OldFile(Protocol):
    """The file that a backend used before `replace` or `switch`. It is already unlinked."""

    @property
    def in_use(self) -> bool:
        """Whether a scan, a `Commit` or a `pinned_file` still reads this file."""

    def close(self) -> None:
        """Free its pages and its disk space. This takes up to a second per gigabyte.

        It may be called on another thread. If the file is in use, its last reader frees it instead.
        """


class Backend(Readable, Protocol):
    """Ordered tables of bytes. Unless stated otherwise, call methods only on the loop's thread."""

    @property
    def pending_bytes(self) -> int:
        """Bytes of keys and values written since the last commit or freeze."""

    def scan(
        self, table: str, start: bytes, end: bytes | None, limit: int | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Like `Readable.scan`, but yield at most `limit` pairs.

        Uncommitted writes are copied, and while commits are delayed there may be very many. So pass
        a limit when reading a slice of a table.
        """

    @property
    def uncommitted_bytes(self) -> int:
        """Bytes of keys and values that are not in the file yet, both pending and frozen."""

    @property
    def pending_ops(self) -> int:
        """Number of puts and deletes since the last commit or freeze."""

    def get_many(self, table: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """Like `get` for each key in order, but faster. Raises `CorruptBackend`."""

    def put(self, table: str, key: bytes, value: bytes) -> None:
        """Set a value. Raises `ValueError` unless the key has 1 to `MAX_KEY_BYTES` bytes."""

    def put_many(self, table: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Like `put` for each key and value, but faster."""

    def delete(self, table: str, key: bytes) -> None:
        """Remove a key. Does nothing if it is missing."""

    def commit(self) -> None:
        """Make all writes durable, then return. Raises `BackendFailed`: the process must end."""

    def freeze(self) -> Callable[[], None] | None:
        """Set the writes so far aside. Return the function that commits them, None without writes.

        Call that function once, on the only writer thread. It raises `BackendFailed`. Further
        writes go to a new buffer. After it has returned, call `thaw` to end the freeze. Until then,
        `freeze` and `commit` raise `RuntimeError`.
        """

    def thaw(self) -> None:
        """Make reads use the committed data instead of the frozen buffer."""

    def size(self) -> int:
        """Return the size of the file in bytes."""

    def size_in_use(self) -> int:
        """Return how many bytes of the file hold data. The rest can be reused."""

    @property
    def overhead(self) -> int:
        """Bytes of `size` that even an empty backend takes."""

    def free_space(self) -> int:
        """Return the free bytes on the file's disk."""

    @property
    def capacity(self) -> int:
        """Maximum size in bytes that the file should reach before the member is restarted."""

    def last_commit(self) -> Commit:
        """Return the state of the last completed commit."""

    def new_file(self, path: str, size: int) -> NewFile:
        """Start a file of about `size` bytes at `path`. Raises `CopyFailed`."""

    def replace(self, path: str | PathLike[str]) -> OldFile:
        """Replace the backend's file by the one at `path`, which is moved.

        Pending writes are dropped. No commit may be in progress.
        """

    def pack(self, stop: Callable[[], bool] = never) -> None:
        """Make a copy without free pages, on another thread. No commit may be in progress.

        Raises CopyFailed if `stop()` returns True or there is no space, and CorruptBackend. The old
        file then stays in use.
        """

    def switch(self) -> OldFile:
        """Switch to the packed copy."""

    def open_reads(self) -> int:
        """Return the number of open reads, each of which pins a commit."""

    def pinned_file(self) -> AbstractContextManager[int]:
        """Pin the last commit's pages, and yield a descriptor for another process to read."""

    def close(self) -> None:
        """Close the file. Uncommitted writes are lost."""


def store_format(backend: Backend) -> None:
    """Store the current format version."""
    backend.put(META, _FORMAT_KEY, str(DATABASE.newest).encode())


class WriteBuffer:
    """Uncommitted writes: the pending ones, and those being committed (frozen)."""

    __slots__ = ("_frozen_keys", "_keys", "bytes", "frozen", "frozen_bytes", "ops", "pending")

    def __init__(self) -> None:
        self.pending: Writes = {table: {} for table in TABLES}
        self.frozen: Writes | None = None
        self.bytes = 0
        self.frozen_bytes = 0
        self.ops = 0
        self._keys = _no_keys()
        self._frozen_keys = _no_keys()

    def put(self, table: str, key: bytes, value: bytes | None) -> None:
        size = len(key)
        if not 0 < size <= MAX_KEY_BYTES:
            raise ValueError(f"key of {size} bytes in table {table}: 1 to {MAX_KEY_BYTES}")
        self.pending[table][key] = value
        self.ops += 1
        self.bytes += size if value is None else size + len(value)

    def put_many(self, table: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        sizes = list(map(len, keys))
        if sizes and (0 in sizes or max(sizes) > MAX_KEY_BYTES):
            raise ValueError(f"a key in table {table} is empty or above {MAX_KEY_BYTES} bytes")
        changes = self.pending[table]
        if isinstance(changes, dict) and len(changes) >= PART_KEYS:
            changes = self.pending[table] = ManyChanges(changes, self._keys[table])
        if isinstance(changes, dict):
            changes.update(zip(keys, values, strict=True))
        else:
            changes.put_many(keys, values)
        self.ops += len(keys)
        self.bytes += sum(sizes) + sum(map(len, values))

    def get(self, table: str, key: bytes) -> bytes | Absent | None:
        """Return the buffered value, None for a deleted key, or `ABSENT` if there is no entry."""
        value = self.pending[table].get(key, ABSENT)
        if value is ABSENT and self.frozen is not None:
            return self.frozen[table].get(key, ABSENT)
        return value

    def freeze(self) -> Writes | None:
        """Set the pending writes aside. Return None if there are none."""
        if self.frozen is not None:
            raise RuntimeError("the frozen writes before these are not thawed yet")
        if not self.ops:
            return None
        self.frozen = self.pending
        self._frozen_keys = self._keys
        self.pending = {table: {} for table in TABLES}
        self._keys = _no_keys()
        self.frozen_bytes = self.bytes
        self.bytes = self.ops = 0
        return self.frozen

    def thaw(self) -> None:
        self.frozen = None
        self.frozen_bytes = 0

    def overlay(
        self, table: str, start: bytes, end: bytes | None, limit: int | None = None
    ) -> list[tuple[bytes, bytes | None]]:
        """Return the changes to keys in [start, end), ascending, up to the `limit`-th value."""
        pending = self.pending[table]
        keys = _ascending(pending, self._keys[table], start, end)
        frozen = self.frozen[table] if self.frozen is not None else {}
        if frozen:
            keys = merge_sorted(keys, _ascending(frozen, self._frozen_keys[table], start, end))
        changes: dict[bytes, bytes | None] = {}
        for key in keys:
            if key in changes:
                continue
            value = changes[key] = pending[key] if key in pending else frozen[key]
            if limit is not None and value is not None:
                limit -= 1
                if limit <= 0:
                    break
        return list(changes.items())


def _no_keys() -> dict[str, SortedList[bytes]]:
    return {table: SortedList() for table in TABLES}


def _ascending(
    changes: Changes, known: SortedList[bytes], start: bytes, end: bytes | None
) -> Iterator[bytes]:
    if isinstance(changes, ManyChanges):
        return changes.ascending(start, end)
    keys: Iterator[bytes] = in_order(changes, known).irange(start, end, (True, False))
    return keys


def merge(
    stored: Iterator[tuple[bytes, bytes]], overlay: list[tuple[bytes, bytes | None]]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield stored pairs with the overlay's changes merged in. Both are ascending."""
    at = 0
    count = len(overlay)
    for key, value in stored:
        while at < count and overlay[at][0] < key:
            yield from _present(overlay[at])
            at += 1
        if at < count and overlay[at][0] == key:
            yield from _present(overlay[at])
            at += 1
        else:
            yield key, value
    for change in overlay[at:]:
        yield from _present(change)


def _present(change: tuple[bytes, bytes | None]) -> Iterator[tuple[bytes, bytes]]:
    key, value = change
    if value is not None:
        yield key, value
