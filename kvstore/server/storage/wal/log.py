"""The write-ahead log: segment files, group commit, and removal of old segments.

Clients wait only for `append`, so it does as little as possible: one frame, one write and one
fdatasync for everything it is given. Segments are preallocated, so a sync need not record a new
file size. Zeros are written ahead, so it need not record new block allocations either. The
trade-off: every byte is written twice, but a sync takes a third less time (see `ZERO_AHEAD_BYTES`).
The format is in `wal.frame` and `wal.record`, recovery in `wal.replay`.

After a failed write or sync, the log cannot be used any more. Only one `Wal` at a time can have a
directory open (flock). Its methods are not thread-safe; one writer owns it.
"""

import errno
import os
import re
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from time import perf_counter
from typing import NamedTuple

from kvstore.server.storage.durable import (
    make_directory,
    preallocate,
    replace_durably,
    sync_data,
    sync_directory,
    write_all,
)
from kvstore.server.storage.errors import (
    WalExists,
    WalFailed,
    WalLocked,
    WalNotInitialised,
)
from kvstore.server.storage.wal.frame import (
    BATCH,
    SEAL,
    SEAL_BYTES,
    SECTOR_BYTES,
    SEGMENT,
    build_frame,
    frame_bytes,
    largest_frame,
)
from kvstore.server.storage.wal.record import Batch, SegmentHeader, encode_batches, encode_segment
from kvstore.server.storage.wal.replay import (
    HEADER_SALT,
    WHOLE_LOG,
    LogState,
    Recovered,
    Replay,
    Retention,
    Segment,
    read_segment_header,
    replay,
    segment_name,
)
from kvstore.server.storage.wal.segment_file import segment_files
from kvstore.system.files import sync_file, write_parts
from kvstore.system.posix import fcntl
from raft import HardState, SnapshotMeta

__all__ = ["Appended", "Batch", "Recovered", "Wal", "Write"]

SEGMENT_BYTES = 64 << 20
"""Size of a segment file. A group of batches that needs more gets a larger segment."""

UNSYNCED_SEGMENT_BYTES = 4 << 20
"""Segment size without syncs. Small, because rotation is then cheap and the disk often a tmpfs."""

ZERO_AHEAD_BYTES = 256 << 10
"""How far zeros are written ahead of the frames. On ext4 with frames of 4 KB, a mean append takes
139 µs without them and 90 µs with them. Larger values gain nothing more."""

LARGE_FRAME_BYTES = 128 << 10
"""Frame size from which no zeros are written ahead, as they would cost more than they save."""

MAX_PAYLOAD_BYTES = 1 << 30
"""Maximum bytes of encoded batches in one `append`."""

_TEMPORARY = ".tmp"
_NAME = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")
_ZEROS = bytes(ZERO_AHEAD_BYTES)
_INITIAL_STATE = HardState()
_NO_SNAPSHOT = SnapshotMeta()


class Appended(NamedTuple):
    """Statistics of one `append`: bytes of the frame, seconds of its write and of its fdatasync."""

    size: int
    write_seconds: float
    sync_seconds: float


@dataclass(slots=True)
class _Tail:
    """The segment that is currently written."""

    fd: int
    path: str
    size: int
    salt: int
    offset: int
    number: int
    previous: int
    zeroed: int


class Write(NamedTuple):
    """A frame prepared for writing at the tail, and the log's state once it is durable."""

    tail: _Tail
    parts: tuple[bytes, ...]
    size: int
    crc: int
    state: LogState | None

    @property
    def fd(self) -> int:
        return self.tail.fd

    @property
    def offset(self) -> int:
        return self.tail.offset


class Wal:
    """A log open for appending. Use `create` or `open` to get one."""

    def __init__(
        self, directory: str, lock: int, metadata: bytes, segment_bytes: int, state: LogState
    ) -> None:
        self._directory = directory
        self._lock = lock
        self._metadata = metadata
        self._segment_bytes = segment_bytes
        self._state = state
        self._segments: list[tuple[str, int]] = []
        """(path, last index before it) of each segment, oldest first."""
        self._sequence = -1
        self._tail: _Tail | None = None
        self._failed = False
        self._syncs = True
        self.make_room: Callable[[], None] | None = None
        """Frees disk space. The writing thread calls it before retrying a segment creation."""

    @staticmethod
    def exists(directory: str | os.PathLike[str]) -> bool:
        """Whether the directory has a log. Remains of a first start that was interrupted do not
        count: a segment gets its name only once it is complete and durable."""
        return bool(_segment_names(os.fspath(directory)))

    @classmethod
    def create(
        cls,
        directory: str | os.PathLike[str],
        metadata: bytes,
        *,
        hard_state: HardState = _INITIAL_STATE,
        snapshot: SnapshotMeta = _NO_SNAPSHOT,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Wal:
        """Create a log (and its directory), durable on return. `open` returns `metadata` again.

        The log begins after `snapshot`, as if that had been installed, and with `hard_state`.
        Raises `ValueError` if the commit index of `hard_state` is beyond `snapshot`, and
        `WalExists`, `WalLocked`, `WalFailed`.
        """
        if hard_state.commit > snapshot.index:
            raise ValueError(
                f"commit index {hard_state.commit}, but no entry after {snapshot.index}"
            )
        path = os.fspath(directory)
        try:
            make_directory(path)
        except OSError as error:
            raise WalFailed("mkdir", path, error.strerror) from error
        start = LogState(hard_state, snapshot.conf_state, snapshot.index, snapshot.term)
        wal = cls(path, _lock_directory(path), metadata, segment_bytes, start)
        try:
            if _segment_names(path):
                raise WalExists(path)
            wal._remove_temporary()
            wal._tail = wal._new_segment(previous=0, frame_size=0)
        except BaseException:
            wal.close()
            raise
        return wal

    @classmethod
    def open(
        cls,
        directory: str | os.PathLike[str],
        *,
        segment_bytes: int = SEGMENT_BYTES,
        retention: Retention = WHOLE_LOG,
    ) -> tuple[Wal, Recovered]:
        """Read a log and open it for appending after its last valid frame.

        A torn write at the very end is cut off and noted. The last frame is written and synced
        again: before a SIGKILL it may have been written but not synced, or its sync may have
        failed. From now on, the member relies on it.

        Raises `WalNotInitialised`, `WalLocked`, `WalCorrupt` (refuse to start), `WalFailed`.
        """
        path = os.fspath(directory)
        if not os.path.isdir(path):
            raise WalNotInitialised(path)
        wal = cls(path, _lock_directory(path), b"", segment_bytes, LogState())
        try:
            names = _segment_names(path)
            if not names:
                raise WalNotInitialised(path)
            with closing(segment_files(f"{path}/{name}" for name in names)) as files:
                log = replay(files, retention)
            recovered = log.recovered()
            wal._metadata = recovered.metadata
            wal._state = log.state
            wal._remove_temporary()
            wal._resume(log)
        except BaseException:
            wal.close()
            raise
        return wal, recovered

    def stop_syncing(self) -> None:
        """Stop syncing. Later writes survive a crash of the process, but not a power cut.

        After a power cut, `open` then finds the log as it was at some earlier time, or refuses it.
        """
        self._syncs = False
        self._segment_bytes = min(self._segment_bytes, UNSYNCED_SEGMENT_BYTES)

    def append(self, batches: Sequence[Batch]) -> Appended:
        """Make batches durable together: one frame, one write, one fdatasync.

        Raises `WalFailed`. After that, nothing may be acknowledged, and every further call raises
        it again. Raises `ValueError`, with nothing written, if the batches cannot follow the log or
        exceed `MAX_PAYLOAD_BYTES`.
        """
        tail = self._writable()
        state, payload = self._encode(batches)
        if not _fits(tail, payload):
            tail = self._rotate(tail, largest_frame(len(payload)))
        appended = self._write_frame(tail, BATCH, payload)
        self._state = state
        return appended

    def append_if_it_fits(self, batches: Sequence[Batch]) -> Appended | None:
        """Like `append`, but return None instead of starting a new segment."""
        tail = self._writable()
        state, payload = self._encode(batches)
        if not _fits(tail, payload):
            return None
        appended = self._write_frame(tail, BATCH, payload)
        self._state = state
        return appended

    def begin(self, batches: Sequence[Batch]) -> Write | None:
        """Prepare an append. The caller writes and syncs the frame, then calls `finish`.

        Nothing else may use the log until then. Returns None if it needs a new segment: only
        `append` makes one. Raises as `append` does.
        """
        tail = self._writable()
        state, payload = self._encode(batches)
        return self._prepare(tail, BATCH, payload, state) if _fits(tail, payload) else None

    def finish(self, write: Write, result: Callable[[], int]) -> None:
        """Complete the append that `begin` prepared. Raises `WalFailed`, as `append` does.

        Args:
            result: returns the number of bytes that are durable, or raises OSError. Any other
                exception leaves the log as it was before `begin`.
        """
        try:
            written = result()
        except OSError as error:
            raise self._fail("write", write.tail.path, error) from error
        self._advance(write, written)
        assert write.state is not None
        self._state = write.state

    def _encode(self, batches: Sequence[Batch]) -> tuple[LogState, bytes]:
        """Return the log's state after some batches, and the payload of their frame."""
        old = self._state
        state = LogState(old.hard_state, old.conf_state, old.last_index, old.last_term)
        for batch in batches:
            state.check(batch)
            state.follow(batch)
        payload = b"".join(encode_batches(batches))
        if len(payload) > MAX_PAYLOAD_BYTES:
            raise ValueError(f"batches of {len(payload)} bytes, more than {MAX_PAYLOAD_BYTES}")
        return state, payload

    def release(self, index: int) -> int:
        """Remove segments that only hold entries up to `index`. Return how many were removed.

        The last segment always stays. Entries up to `index` must be committed and durably applied.
        The oldest segment goes first, and each removal is durable before the next, so that a power
        cut leaves no gap. Raises `WalFailed`, and `ValueError` for an index beyond the log's end.
        """
        self._writable()
        if index > self._state.last_index:
            raise ValueError(f"release of {index}, but the log ends at {self._state.last_index}")
        removed = 0
        while len(self._segments) > 1 and self._segments[1][1] <= index:
            path, _ = self._segments[0]
            try:
                os.unlink(path)
                if self._syncs:
                    sync_directory(self._directory)
            except OSError as error:
                raise self._fail("remove", path, error) from error
            del self._segments[0]
            removed += 1
        return removed

    def close(self) -> None:
        """Close the files and unlock the directory. Everything appended is already durable."""
        if self._tail is not None:
            os.close(self._tail.fd)
            self._tail = None
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def _writable(self) -> _Tail:
        if self._failed:
            raise WalFailed("write", self._directory, "an earlier write or sync failed")
        if self._tail is None:
            raise WalFailed("write", self._directory, "the log is closed")
        return self._tail

    def _fail(self, operation: str, path: str, error: OSError) -> WalFailed:
        self._failed = True
        return WalFailed(operation, path, error.strerror)

    def _prepare(
        self, tail: _Tail, kind: int, payload: bytes, state: LogState | None = None
    ) -> Write:
        """Build the next frame. Append more zeros if it passes the end of the zeroed region."""
        parts, crc = build_frame(kind, payload, tail.number, tail.previous, tail.salt)
        size = frame_bytes(len(parts[1]))
        end = tail.offset + size
        zeros = b""
        if end > tail.zeroed and size < LARGE_FRAME_BYTES:
            zeros = _ZEROS[: max(0, tail.size - end)]
        return Write(tail, (*parts, zeros), size, crc, state)

    def _advance(self, write: Write, written: int) -> None:
        """Move the tail past a frame. After a short write, make the rest durable first."""
        tail = write.tail
        zeros = len(write.parts[-1])
        if written != write.size + zeros:
            try:
                write_all(tail.fd, b"".join(write.parts)[written:], tail.offset + written)
            except OSError as error:
                raise self._fail("write", tail.path, error) from error
            self._sync(tail)
        end = tail.offset + write.size
        if zeros:
            tail.zeroed = end + zeros
        tail.offset = end
        tail.number += 1
        tail.previous = write.crc

    def _write_frame(self, tail: _Tail, kind: int, payload: bytes) -> Appended:
        """Write one frame at the tail and make it durable."""
        if not self._syncs:
            return self._write_unsynced(tail, kind, payload)
        write = self._prepare(tail, kind, payload)
        started = perf_counter()
        try:
            written = write_parts(tail.fd, write.parts, tail.offset)
        except OSError as error:
            raise self._fail("write", tail.path, error) from error
        written_at = perf_counter()
        self._advance(write, written)
        self._sync(tail)
        return Appended(write.size, written_at - started, perf_counter() - written_at)

    def _write_unsynced(self, tail: _Tail, kind: int, payload: bytes) -> Appended:
        """Write one frame at the tail. No zeros follow it, because they only make syncs cheaper."""
        parts, crc = build_frame(kind, payload, tail.number, tail.previous, tail.salt)
        size = frame_bytes(len(parts[1]))
        started = perf_counter()
        try:
            written = write_parts(tail.fd, parts, tail.offset)
            if written != size:
                write_all(tail.fd, b"".join(parts)[written:], tail.offset + written)
        except OSError as error:
            raise self._fail("write", tail.path, error) from error
        tail.offset += size
        tail.number += 1
        tail.previous = crc
        return Appended(size, perf_counter() - started, 0.0)

    def _sync(self, tail: _Tail) -> None:
        try:
            sync_data(tail.fd)
        except OSError as error:
            raise self._fail("fdatasync", tail.path, error) from error

    def _rotate(self, full: _Tail, frame_size: int) -> _Tail:
        """Start a new segment, then seal the full one.

        The order matters, because a seal promises a successor. The successor's header is chained to
        the frame before the seal. So a crash between the two steps loses nothing, and `open` adds
        the seal.
        """
        new_tail = self._new_segment(full.previous, frame_size)
        self._tail = new_tail
        try:
            self._write_frame(full, SEAL, b"")
        finally:
            os.close(full.fd)
        return new_tail

    def _new_segment(self, previous: int, frame_size: int, *, is_retry: bool = False) -> _Tail:
        """Create the next segment under a temporary name. Rename it once it is durable."""
        state = self._state
        salt = int.from_bytes(os.urandom(4), "little")
        sequence = self._sequence + 1
        path = f"{self._directory}/{segment_name(sequence, state.last_index + 1)}"

        def header_of(size: int) -> bytes:
            return encode_segment(
                SegmentHeader(
                    sequence,
                    size,
                    salt,
                    state.last_index,
                    state.last_term,
                    state.hard_state,
                    state.conf_state,
                    self._metadata,
                )
            )

        header_bytes = largest_frame(len(header_of(0)))
        size = max(self._segment_bytes, header_bytes + frame_size + SEAL_BYTES)
        size += -size % SECTOR_BYTES
        parts, crc = build_frame(SEGMENT, header_of(size), 1, previous, HEADER_SALT)
        fd = -1
        try:
            fd = os.open(path + _TEMPORARY, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
            preallocate(fd, size)
            frame = b"".join(parts)
            write_all(fd, frame, 0)
            if self._syncs:
                sync_file(fd)
                replace_durably(path + _TEMPORARY, path)
            else:
                os.replace(path + _TEMPORARY, path)
        except OSError as error:
            if fd >= 0:
                os.close(fd)
                with suppress(OSError):  # the temporary file may occupy the last free space
                    os.unlink(path + _TEMPORARY)
            full = error.errno in (errno.ENOSPC, errno.EDQUOT)
            if full and self.make_room and not is_retry and not os.path.exists(path):
                self.make_room()
                return self._new_segment(previous, frame_size, is_retry=True)
            raise self._fail("create", path, error) from error
        self._sequence = sequence
        self._segments.append((path, state.last_index))
        return _Tail(fd, path, size, salt, len(frame), 2, crc, len(frame))

    def _resume(self, log: Replay) -> None:
        """Sync the replayed log, erase a torn write, and open the last segment for appending."""
        try:
            sync_directory(self._directory)  # a kill may have come right after a segment's rename
        except OSError as error:
            raise self._fail("fsync", self._directory, error) from error
        for segment in log.segments:
            self._segments.append((segment.path, segment.header.last_index))
        last = log.segments[-1]
        self._sequence = last.header.sequence
        if last.empty and len(log.segments) > 1:
            previous_tail = self._clean(log.segments[-2])
            try:
                self._write_frame(previous_tail, SEAL, b"")
            finally:
                os.close(previous_tail.fd)
        self._tail = self._clean(last)
        try:
            write_all(self._tail.fd, log.last_frame, last.last_frame)
        except OSError as error:
            raise self._fail("write", last.path, error) from error
        self._sync(self._tail)

    def _clean(self, segment: Segment) -> _Tail:
        """Open a segment to continue after its last frame. Overwrite a torn write with zeros."""
        try:
            fd = os.open(segment.path, os.O_RDWR)
        except OSError as error:
            raise self._fail("open", segment.path, error) from error
        tail = _Tail(
            fd,
            segment.path,
            segment.header.segment_bytes,
            segment.header.salt,
            segment.end,
            segment.number,
            segment.crc,
            segment.end,
        )
        try:
            for at in range(segment.end, segment.used, len(_ZEROS)):
                zeros = _ZEROS[: segment.used - at]
                write_all(fd, zeros, at)
            if segment.used > segment.end:
                sync_data(fd)
        except OSError as error:
            os.close(fd)
            raise self._fail("cut", segment.path, error) from error
        return tail

    def _remove_temporary(self) -> None:
        """Remove the temporary files of an interrupted rotation or first start."""
        for name in _file_names(self._directory):
            if is_temporary(name):
                path = f"{self._directory}/{name}"
                try:
                    os.unlink(path)
                except OSError as error:
                    raise self._fail("remove", path, error) from error


def _fits(tail: _Tail, payload: bytes) -> bool:
    """Whether a frame and the seal after it fit into a segment."""
    return tail.offset + largest_frame(len(payload)) + SEAL_BYTES <= tail.size


def is_temporary(name: str) -> bool:
    """Whether a file is a segment whose creation was interrupted."""
    return name.endswith(_TEMPORARY) and bool(_NAME.fullmatch(name.removesuffix(_TEMPORARY)))


def read_metadata(directory: str) -> bytes:
    """Return the metadata of an existing log, which stays unchanged. Raises StorageError."""
    path = f"{directory}/{_segment_names(directory)[0]}"
    with closing(segment_files([path])) as files:
        return read_segment_header(*next(files)).header.metadata


def remove_log(directory: str) -> None:
    """Durably delete a closed log. Other files stay. Raises `WalFailed`, OSError."""
    for name in _segment_names(directory):
        os.unlink(os.path.join(directory, name))
    sync_directory(directory)


def _segment_names(directory: str) -> list[str]:
    """Return the names of a directory's segments in log order, none if there is no directory."""
    return sorted(filter(_NAME.fullmatch, _file_names(directory)))


def _file_names(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        return []
    except OSError as error:
        raise WalFailed("list", directory, error.strerror) from error


def _lock_directory(directory: str) -> int:
    """Lock the directory for this `Wal`. The kernel unlocks it when the process ends."""
    try:
        fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise WalFailed("open", directory, error.strerror) from error
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(fd)
        if isinstance(error, BlockingIOError):
            raise WalLocked(directory) from error
        raise WalFailed("lock", directory, error.strerror) from error
    return fd
