"""Read a log back: from the segments' bytes to the state they record, or `WalCorrupt`.

Pure functions: the caller reads the files and afterwards cuts off torn writes. The rule for a torn
write is strict. It can only be the last frame of the last segment. While that segment is still
empty, it can also be the seal of the one before (an interrupted rotation). Any other invalid data
is damage.

Every frame is checked, but one at a time, and applied entries are dropped on the way (`Retention`).
So a start takes less memory than the member that wrote the log had.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from kvstore.server.storage.errors import CodecError, WalCorrupt, WrongFormat
from kvstore.server.storage.wal.frame import (
    BATCH,
    SEAL,
    SEGMENT,
    Broken,
    Content,
    Frame,
    last_used,
    read_frame,
)
from kvstore.server.storage.wal.record import Batch, SegmentHeader, decode_batches, decode_segment
from raft import ConfState, Entry, EntryTerm, HardState, SnapshotMeta

HEADER_SALT = 0
"""Salt of a segment's first frame. That frame contains the salt of all others."""

SUFFIX = ".wal"

APPLIED_BYTES = 8 << 20
"""Bytes of applied entries kept at startup, so that a lagging follower may not need a snapshot."""

TRIM_BYTES = 1 << 20
"""How many bytes are replayed between two calls of `Replay.trim`."""

_ETCD_MAGIC_AT = 8
_ETCD_MAGIC = b"\x08\x04\x10"
"""How the first record of etcd's segments begins, after its length."""


class Retention(NamedTuple):
    """Which entries to return: all after `applied`, and up to `catchup_entries` before them."""

    applied: int = 0
    catchup_entries: int = 0
    catchup_bytes: int | None = None
    """The most that those may take; by default `APPLIED_BYTES`."""


WHOLE_LOG = Retention()


@dataclass(frozen=True, slots=True)
class Recovered:
    """The content of a log when it was opened.

    `entries` start at `snapshot.index + 1`. The log starts after `snapshot`: that is the last
    installed snapshot, or the last entry that was released or not retained, if that came later. Its
    `conf_state` always comes from the last installed snapshot, so it may be older than its index;
    the backend has the configuration as of the applied index. `notes` are for the server's log:
    what was cut off, and why.
    """

    metadata: bytes
    hard_state: HardState
    snapshot: SnapshotMeta
    entries: list[Entry]
    notes: tuple[str, ...] = ()


@dataclass(slots=True)
class LogState:
    """The state of the log after some frame. Replay and append update it by the same rules."""

    hard_state: HardState = field(default_factory=HardState)
    conf_state: ConfState = field(default_factory=ConfState)
    last_index: int = 0
    last_term: EntryTerm = SnapshotMeta().term

    def check(self, batch: Batch) -> None:
        """Raise `ValueError` if a batch cannot follow: it leaves a gap, its snapshot is not ahead
        of the commit index (which would drop committed entries), or its commit index is beyond the
        log's end."""
        last = self.last_index
        if batch.snapshot is not None:
            last = batch.snapshot.index
            if last <= self.hard_state.commit:
                raise ValueError(
                    f"snapshot at {last} is not ahead of commit index {self.hard_state.commit}"
                )
        if batch.entries and not 0 < batch.first_index <= last + 1:
            raise ValueError(
                f"entries from {batch.first_index} do not follow on a log up to {last}"
            )
        if batch.entries:
            last = batch.first_index + len(batch.entries) - 1
        commit = (batch.hard_state or self.hard_state).commit
        if commit > last:
            raise ValueError(f"commit index {commit} is beyond the end of the log at {last}")

    def follow(self, batch: Batch) -> None:
        if batch.snapshot is not None:
            self.last_index, self.last_term, self.conf_state = batch.snapshot
        if batch.entries:
            self.last_index = batch.first_index + len(batch.entries) - 1
            self.last_term = batch.entries[-1][0]
        if batch.hard_state is not None:
            self.hard_state = batch.hard_state


@dataclass(slots=True)
class Segment:
    """A segment as read from disk: where its frames end, and what that end looks like."""

    path: str
    header: SegmentHeader
    chained_to: int
    end: int
    number: int
    crc: int
    last_frame: int
    sealed: bool = False
    broken: Broken | None = None
    used: int = 0
    """If the end is torn: the position after the last byte that is not zero."""

    @property
    def empty(self) -> bool:
        """Whether the segment has only its first frame."""
        return self.last_frame == 0

    def corrupt(self) -> WalCorrupt:
        """Return the error for an invalid end that a torn write cannot explain."""
        return WalCorrupt(self.path, self.end, self.broken.reason if self.broken else "")


@dataclass(slots=True)
class Replay:
    """The whole log as read from disk: its segments and the resulting state."""

    segments: list[Segment] = field(default_factory=list)
    state: LogState = field(default_factory=LogState)
    base_index: int = 0
    base_term: EntryTerm = SnapshotMeta().term
    entries: list[Entry] = field(default_factory=list)
    last_frame: bytes = b""
    """The last valid frame of the last segment, as it is stored."""
    snapshot_index: int = 0
    """The index of the last snapshot that the segments record."""

    def add(self, batch: Batch) -> None:
        self.state.check(batch)
        self.state.follow(batch)
        if batch.snapshot is not None:
            self.base_index = self.snapshot_index = batch.snapshot.index
            self.base_term = batch.snapshot.term
            self.entries = []
        if batch.entries:
            _append(self, batch)

    def trim(self, retention: Retention) -> None:
        """Drop the oldest applied entries. The last one stays, as a sign that the log was used."""
        keep_from = min(retention.applied - self.base_index, len(self.entries)) - 1
        oldest_wanted = max(0, retention.applied - retention.catchup_entries - self.base_index)
        size = 0
        while keep_from > oldest_wanted and size < (retention.catchup_bytes or APPLIED_BYTES):
            size += len(self.entries[keep_from][2])
            keep_from -= 1
        if keep_from > 0:
            self.base_index += keep_from
            self.base_term = self.entries[keep_from - 1][0]
            del self.entries[:keep_from]

    def recovered(self) -> Recovered:
        """Return the replayed log as `Recovered`. `segments` must not be empty."""
        notes = [
            f"cut a torn write of {segment.used - segment.end} bytes at the end of the log: "
            f"{segment.path} at offset {segment.end}: {segment.broken.reason}"
            for segment in self.segments
            if segment.broken is not None
        ]
        return Recovered(
            self.segments[0].header.metadata,
            self.state.hard_state,
            SnapshotMeta(self.base_index, self.base_term, self.state.conf_state),
            self.entries,
            tuple(notes),
        )


def segment_name(sequence: int, first_index: int) -> str:
    """Return a segment's file name: its number in the log, and the index expected to come first."""
    return f"{sequence:016x}-{first_index:016x}{SUFFIX}"


def replay(files: Iterable[tuple[str, Content]], retention: Retention = WHOLE_LOG) -> Replay:
    """Replay segments, given as (path, content) in the order of their names."""
    log = Replay()
    for path, data in files:
        begin_segment(log, path, data)
        replay_frames(log, data, lambda: retention)
    _check_end(log)
    return log


def begin_segment(log: Replay, path: str, data: Content) -> None:
    segment = read_segment_header(path, data)
    _join(log, segment)
    log.segments.append(segment)


def replay_frames(log: Replay, data: Content, retention: Callable[[], Retention]) -> None:
    """Replay the frames of the last segment that have not been replayed yet."""
    segment = log.segments[-1]
    trimmed_at = segment.end
    try:
        for offset, frame in _scan(segment, data):
            _apply(log, segment.path, offset, frame)
            if frame.end - trimmed_at >= TRIM_BYTES:
                log.trim(retention())
                trimmed_at = frame.end
    finally:
        log.last_frame = data[segment.last_frame : segment.end]
    log.trim(retention())


def read_segment_header(path: str, data: Content) -> Segment:
    """Check a segment's first frame, and its size."""
    chained_to = int.from_bytes(data[16:20], "little")
    first = read_frame(data, 0, 1, chained_to, HEADER_SALT)
    if not isinstance(first, Frame) or first.kind != SEGMENT:
        if data[_ETCD_MAGIC_AT : _ETCD_MAGIC_AT + len(_ETCD_MAGIC)] == _ETCD_MAGIC:
            raise WrongFormat(
                f"the log {path} was written by etcd: save a snapshot with etcdctl and restore it"
                " with `kvstore snapshot restore`"
            )
        raise WalCorrupt(path, 0, "the segment has no valid header")
    try:
        header = decode_segment(first.payload)
    except CodecError as error:
        raise WalCorrupt(path, 0, str(error)) from error
    except WrongFormat as error:
        raise WrongFormat(f"the log {path} {error}") from None
    if len(data) != header.segment_bytes:
        at = min(len(data), header.segment_bytes)
        raise WalCorrupt(path, at, f"file size {len(data)}, not {header.segment_bytes}")
    return Segment(path, header, chained_to, first.end, 2, first.crc, 0)


def _scan(segment: Segment, data: Content) -> Iterator[tuple[int, Frame]]:
    """Yield a segment's frames with their offsets, up to its end, its seal or an invalid frame."""
    while not segment.sealed:
        frame = read_frame(data, segment.end, segment.number, segment.crc, segment.header.salt)
        if frame is None:
            break
        if isinstance(frame, Broken):
            segment.broken = frame
            segment.used = last_used(data, segment.end)
            if not frame.torn:
                raise segment.corrupt()
            break
        if frame.kind == SEAL:
            segment.sealed = True
            break
        if frame.kind != BATCH:
            raise WalCorrupt(segment.path, segment.end, f"frame of unknown kind {frame.kind}")
        yield segment.end, frame
        segment.last_frame, segment.end = segment.end, frame.end
        segment.number += 1
        segment.crc = frame.crc


def _join(log: Replay, segment: Segment) -> None:
    """Check that a segment continues the log, or start the log with it."""
    header = segment.header
    path = segment.path
    name = segment_name(header.sequence, header.last_index + 1)
    directory = path.rpartition("/")[0]
    if path.rpartition("/")[2] != name:
        raise WalCorrupt(path, 0, f"the file is segment {name}, going by its header")
    if not log.segments:
        log.base_index = header.last_index
        log.base_term = header.last_term
        log.state = _state(header)
        return
    previous = log.segments[-1]
    if header.sequence != previous.header.sequence + 1:
        missing = segment_name(previous.header.sequence + 1, log.state.last_index + 1)
        raise WalCorrupt(f"{directory}/{missing}", 0, "the segment is missing")
    if segment.chained_to != previous.crc:
        raise WalCorrupt(previous.path, previous.end, "the end of the segment is missing")
    if _state(header) != log.state or header.metadata != previous.header.metadata:
        raise WalCorrupt(path, 0, "the segment's header contradicts the segments before it")


def _state(header: SegmentHeader) -> LogState:
    return LogState(header.hard_state, header.conf_state, header.last_index, header.last_term)


def _apply(log: Replay, path: str, offset: int, frame: Frame) -> None:
    try:
        for batch in decode_batches(frame.payload):
            log.add(batch)
    except (CodecError, ValueError) as error:
        raise WalCorrupt(path, offset, str(error)) from error


def _append(log: Replay, batch: Batch) -> None:
    """Replace the log's entries from the batch's first index on.

    A batch may start below the base. This happens if a later leader overwrote entries before the
    segments that held them were released, or after `Replay.trim` has dropped them.
    """
    at = batch.first_index - log.base_index - 1
    if at >= 0:
        log.entries[at:] = batch.entries
        return
    log.entries = list(batch.entries[-at:])
    if len(batch.entries) >= -at:
        log.base_term = batch.entries[-at - 1][0]


def _check_end(log: Replay) -> None:
    *older, last = log.segments
    for segment in older:
        if segment.broken is not None and not (segment is older[-1] and last.empty):
            raise segment.corrupt()
    if older and older[-1].broken is not None and last.broken is not None:
        raise older[-1].corrupt()
    if last.sealed:
        missing = segment_name(last.header.sequence + 1, log.state.last_index + 1)
        path = f"{last.path.rpartition('/')[0]}/{missing}"
        raise WalCorrupt(path, 0, f"the segment is missing: {last.path} is not the last one")
    end = log.state.last_index
    if end < log.base_index:
        reason = f"the log ends at index {end}, before its start at {log.base_index}"
        raise WalCorrupt(last.path, last.end, reason)
