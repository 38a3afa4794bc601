"""Read a member's own ``member/snap/db`` as a snapshot: in place, or through a temporary file."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import BinaryIO

from kvstore.server.formats import DATABASE
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.export import export
from kvstore.server.snapshot.progress import Progress, unreported
from kvstore.server.storage.backend.contract import META, Readable, load_format
from kvstore.server.storage.backend.pages import check_pages, is_lmdb
from kvstore.server.storage.backend.readonly import LmdbFile
from kvstore.server.storage.errors import StorageError, WrongFormat
from kvstore.system.posix import fcntl


class _ProgressFile:
    def __init__(self, file: BinaryIO, progress: Progress) -> None:
        self._file = file
        self._progress = progress
        self._written = 0

    def seek(self, offset: int) -> int:
        return self._file.seek(offset)

    def write(self, data: bytes) -> int:
        self._written += len(data)
        self._progress("Converting", self._written, 0)
        return self._file.write(data)

    def flush(self) -> None:
        self._file.flush()


@contextmanager
def exported(path: str, scratch: str | None, progress: Progress = unreported) -> Iterator[BinaryIO]:
    """Yield the database in etcd's format, as an unnamed file in the directory `scratch`.

    Raises SnapshotError, OSError.
    """
    progress("Converting", 0, 0)
    with tempfile.TemporaryFile(dir=scratch) as file:
        with opened(path) as tables:
            export(tables, _ProgressFile(file, progress))
        yield file


def is_own_database(path: str) -> bool:
    """Return whether a file begins like a member's database. Raises OSError."""
    with open(path, "rb") as file:
        return is_lmdb(file.read(512))


@contextmanager
def opened(path: str, *, is_paused: bool = False) -> Iterator[Readable]:
    """Yield the tables of a database. Raises SnapshotError, also for damage found in them.

    Args:
        is_paused: the caller keeps the file's member from running meanwhile.
    """
    if not is_paused:
        _refuse_in_use(path)
    try:
        check_pages(path)
        with closing(LmdbFile(path)) as tables:
            # Format 1 stored no version, and can be exported like the current one.
            version = load_format(tables) or 0
            if version > DATABASE.newest:
                raise WrongFormat(f"it {DATABASE.problem(version)}")
            for _ in tables.scan(META, b"", None):  # a scan detects lost writes
                pass
            yield tables
    except StorageError as error:
        raise SnapshotError(f"{path}: {error}") from error


def _refuse_in_use(path: str) -> None:
    """Refuse the file of a running member, whose commits would overwrite pages being read."""
    with suppress(OSError), open(f"{path}-lock", "rb") as lock:
        try:
            # A shared lock conflicts with LMDB's per-reader locks, and works on a read-only mount.
            fcntl.lockf(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except (BlockingIOError, PermissionError) as error:
            raise SnapshotError(
                f"{path} is in use by a running member: stop it, or use `snapshot save`"
            ) from error
