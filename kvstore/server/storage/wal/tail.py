"""Reads the end of a log that its member may be writing. It takes no lock and changes nothing."""

import time
from contextlib import closing
from pathlib import Path
from typing import Final

from kvstore.server.storage.errors import StorageError, WalCorrupt, WalNotInitialised
from kvstore.server.storage.wal.frame import HEADER_BYTES, Content, Frame, is_zero, read_frame
from kvstore.server.storage.wal.replay import (
    SUFFIX,
    Replay,
    Retention,
    Segment,
    begin_segment,
    replay_frames,
)
from kvstore.server.storage.wal.segment_file import segment_files

KEPT_ENTRIES: Final = 30_000
"""Committed entries that stay in memory, to be set beside the end of a shorter log."""
KEPT_BYTES: Final = 32 << 20
"""The limit on the size of those entries."""
SETTLE_S: Final = 0.1
"""Time for a write in progress to end. An error that outlasts it is damage."""


class Tail:
    """The last `count` entries of a log, or more. Each `read` goes on where the last one ended."""

    def __init__(self, directory: Path, count: int) -> None:
        self._directory = directory
        self._count = count
        self._log = Replay()

    def read(self) -> Replay:
        """Return the log as far as it is written. Raises StorageError."""
        try:
            self._read()
        except StorageError:
            time.sleep(SETTLE_S)  # the member may have been adding or removing a segment
            self._read()
        return self._log

    def _read(self) -> None:
        paths = sorted(map(str, self._directory.glob(f"*{SUFFIX}")))
        if not paths:
            raise WalNotInitialised(str(self._directory))
        log, self._log = self._log, Replay()  # an error must not leave it half read
        if not (self._continues(log, paths[-1]) and self._is_enough(log, paths)):
            for first in reversed(range(len(paths))):
                log = self._replay(paths[first:])
                if self._is_enough(log, paths):
                    break
        self._log = log

    def _is_enough(self, log: Replay, paths: list[str]) -> bool:
        """Return whether older segments would add nothing. Discarded entries can change that."""
        first = log.segments[0]
        is_trimmed = log.base_index > first.header.last_index  # by a snapshot, or by `KEPT_BYTES`
        return len(log.entries) >= self._count or is_trimmed or first.path == paths[0]

    def _continues(self, log: Replay, path: str) -> bool:
        """Add the new frames to a log. Return False if it is not the one in this file."""
        if not log.segments or (segment := log.segments[-1]).path != path:
            return False
        with closing(segment_files([path])) as files:
            _, data = next(files)
            if data[segment.last_frame : segment.end] != log.last_frame:
                return False  # a repair has replaced the directory
            if not is_zero(data, segment.end, min(segment.end + HEADER_BYTES, len(data))):
                self._replay_frames(log, data)
        return True

    def _replay(self, paths: list[str]) -> Replay:
        log = Replay()
        with closing(segment_files(paths)) as files:
            for path, data in files:
                begin_segment(log, path, data)
                self._replay_frames(log, data)
        return log

    def _replay_frames(self, log: Replay, data: Content) -> None:
        def retention() -> Retention:
            kept = max(self._count, KEPT_ENTRIES)
            return Retention(log.state.hard_state.commit, kept, KEPT_BYTES)

        segment = log.segments[-1]
        segment.broken = None
        try:
            replay_frames(log, data, retention)
        except WalCorrupt:
            if segment.broken is None or not _was_in_flight(segment):
                raise


def _was_in_flight(segment: Segment) -> bool:
    """Return whether the frame that looked damaged was only being written."""
    for pause_s in (0, SETTLE_S):
        time.sleep(pause_s)
        with closing(segment_files([segment.path])) as files:
            _, data = next(files)
            frame = read_frame(data, segment.end, segment.number, segment.crc, segment.header.salt)
        if isinstance(frame, Frame):
            return True
    return False
