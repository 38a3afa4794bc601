"""Saves the data of a member whose directory is removed or replaced while the cluster runs.

The member would go on acknowledging writes into deleted files, which vanish when it exits. So
``kvstore local`` holds the same files open, kills the member, and copies them. Unlike a snapshot,
that needs neither a quorum nor a password.
"""

import os
import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvstore.cli.local.member_data import DATABASE, IDENTITY, SNAP, WAL, segments
from kvstore.system.files import sync_directory, sync_file

KEEP_DELETED_S: Final = 10.0
"""How long a deleted log segment is kept open, because the start of an ``rm -r`` looks like the
member releasing an old segment."""
_CHUNK_BYTES: Final = 64 << 10


def rescued(directory: Path) -> list[Path]:
    """Return the member directories that were rescued, and that no repair has used yet."""
    return sorted(directory.glob("infra?.rescued-*"))


class OpenFiles:
    """Descriptors of the files in one member's data directory, by their relative paths."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._descriptors: dict[Path, int] = {}
        self._seen_at: dict[Path, float] = {}
        self._stats: dict[Path, os.stat_result] = {}
        self.has_lost_entries = False

    def refresh(self) -> bool:
        """Open the member's new files. Return False if somebody else has changed the directory."""
        try:
            log = [WAL / path.name for path in segments(self._data_dir)]
            if self._descriptors and not self._is_same_directory(log):
                return False
            paths = [WAL, SNAP, DATABASE, IDENTITY]
            if not log or not all((self._data_dir / path).exists() for path in paths):
                return not self._descriptors
            now = time.monotonic()
            for path in (*paths, *log):
                with suppress(FileNotFoundError):  # the member has just released this segment
                    self._open(path)
                    self._seen_at[path] = now
        except FileNotFoundError, NotADirectoryError:
            return not self._descriptors
        for path, seen_at in list(self._seen_at.items()):
            if path.parent == WAL and now > seen_at + KEEP_DELETED_S:
                os.close(self._descriptors.pop(path))
                del self._seen_at[path]
        return True

    def are_overwritten(self) -> bool:
        """Return whether somebody has copied other files into the open ones."""
        if not self._descriptors.keys() >= {IDENTITY, DATABASE}:
            return False
        identity, database = (os.fstat(self._descriptors[path]) for path in (IDENTITY, DATABASE))
        # A member only ever replaces its identity file. `cp -a` keeps that file's time, though.
        is_rewritten = identity.st_mtime_ns != self._stats[IDENTITY].st_mtime_ns
        return self.has_lost_entries or is_rewritten or self._is_backdated(database)

    def check_if_touched(self, has_lost_entries: Callable[[], bool | None]) -> None:
        """Tell ``cp -a`` from ``chmod -R``, whose traces are alike. None means: ask again later."""
        if IDENTITY not in self._descriptors or self.are_overwritten():
            return
        now = os.fstat(self._descriptors[IDENTITY])
        is_touched = now.st_nlink > 0 and now.st_ctime_ns != self._stats[IDENTITY].st_ctime_ns
        if is_touched and (verdict := has_lost_entries()) is not None:
            self.has_lost_entries = verdict
            if not verdict:
                self._stats[IDENTITY] = now

    def are_in_place(self) -> bool:
        """Return whether the directory that was open last is there, even if it was away."""
        with suppress(OSError, KeyError):
            now = (self._data_dir / IDENTITY).stat()
            then = self._stats[IDENTITY]
            return os.path.samestat(now, then) and now.st_ctime_ns == then.st_ctime_ns
        return False

    def are_deleted(self) -> bool:
        """Return whether the database or the last log segment has been unlinked."""
        vital = (DATABASE, self._last_segment())
        return any(not os.fstat(fd).st_nlink for at, fd in self._descriptors.items() if at in vital)

    def save(self) -> Path:
        """Copy the files of a stopped member to a new directory, and return it. Raises OSError."""
        parent = self._data_dir.parent
        parent.mkdir(parents=True, exist_ok=True)
        draft = Path(tempfile.mkdtemp(prefix=f".{self._data_dir.stem}.rescued-", dir=parent))
        try:
            for folder in (WAL, SNAP):
                (draft / folder).mkdir(parents=True)
            for path in self._descriptors.keys() - {WAL, SNAP}:
                _copy_sparse(self._descriptors[path], draft / path)
            for folder in (WAL, SNAP, WAL.parent, Path()):
                sync_directory(draft / folder)
            saved = draft.rename(parent / draft.name.removeprefix("."))
        except OSError:
            shutil.rmtree(draft, ignore_errors=True)
            raise
        sync_directory(parent)
        return saved

    def close(self) -> None:
        """Close all files. The next `refresh` accepts whichever directory is there then."""
        self._seen_at.clear()
        self.has_lost_entries = False
        while self._descriptors:
            os.close(self._descriptors.popitem()[1])

    def _is_same_directory(self, log: list[Path]) -> bool:
        last = self._last_segment()
        # Tools such as rsync replace single files. A member never reuses a segment's name.
        has_end_of_log = bool(log) and (log[-1] > last or self._is_open(last))
        overwritten = IDENTITY not in self._descriptors or self.are_overwritten()
        return has_end_of_log and not overwritten and self._is_open(WAL) and self._is_open(SNAP)

    def _is_backdated(self, database: os.stat_result) -> bool:
        # A write after the clock was set back gives an older time too, but then both are equal.
        is_older = database.st_mtime_ns < self._stats[DATABASE].st_mtime_ns
        return is_older and database.st_mtime_ns != database.st_ctime_ns

    def _last_segment(self) -> Path:
        return max((path for path in self._descriptors if path.parent == WAL), default=WAL)

    def _is_open(self, path: Path) -> bool:
        held = self._descriptors.get(path)
        return held is not None and os.path.samestat(os.fstat(held), (self._data_dir / path).stat())

    def _open(self, path: Path) -> None:
        if self._is_open(path):
            if path == DATABASE and not self._is_backdated(
                now := os.fstat(self._descriptors[path])
            ):
                self._stats[path] = now
            return
        descriptor = os.open(self._data_dir / path, os.O_RDONLY)
        if path in self._descriptors:
            os.close(self._descriptors[path])
        self._descriptors[path] = descriptor
        if path in (IDENTITY, DATABASE):
            self._stats[path] = os.fstat(descriptor)


def _copy_sparse(descriptor: int, target: Path) -> None:
    """Copy a file durably, with holes for its zeros: most of a log segment is preallocated."""
    with target.open("xb") as file:
        while chunk := os.pread(descriptor, _CHUNK_BYTES, file.tell()):
            if chunk == bytes(len(chunk)):
                file.seek(len(chunk), os.SEEK_CUR)
            else:
                file.write(chunk)
        file.truncate()
        sync_file(file.fileno())
