"""Compares the members' data directories, and moves them aside. Nothing here deletes data."""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.errors import DataDirError
from kvstore.server.storage.errors import StorageError
from kvstore.server.storage.wal.replay import SUFFIX, Recovered, Retention, replay
from kvstore.server.storage.wal.segment_file import segment_files
from raft import SnapshotMeta, untagged

WAL: Final = Path("member", "wal")
SNAP: Final = Path("member", "snap")
DATABASE: Final = SNAP / "db"
IDENTITY: Final = SNAP / identity_file.NAME
OVERWRITTEN: Final = "overwritten"
"""Marks a directory that was overwritten in place. Its member may have committed new writes into
the old database, which then looks current but lacks the writes in between."""


class Progress(NamedTuple):
    """How new a directory's data is. The newer of two compares as greater, as in Raft's elections.

    Attributes:
        is_current: it belongs to the cluster incarnation that served last. This comes first,
            because the terms of different incarnations are unrelated.
    """

    is_current: bool
    term: int
    last_index: int


def segments(data_dir: Path) -> list[Path]:
    """Return the files of a directory's Raft log, oldest first."""
    try:
        return sorted(path for path in (data_dir / WAL).iterdir() if path.suffix == SUFFIX)
    except (FileNotFoundError, NotADirectoryError):
        return []


def has_data(data_dir: Path) -> bool:
    return bool(segments(data_dir)) or (data_dir / DATABASE).exists()


def cluster_incarnation(data_dir: Path) -> str:
    """Return the id of a directory's cluster incarnation; "" if it is unknown."""
    with suppress(DataDirError, OSError):
        if (identity := identity_file.load(data_dir / SNAP)) and identity.cluster_incarnation:
            return f"{identity.cluster_incarnation.id:x}"
    return ""


def applied_entry(data_dir: Path) -> SnapshotMeta | None:
    """Return the last entry in a stopped member's database; None if that is missing or damaged."""
    # Imported late: they load much of the server, and a usual start needs only the logs.
    from kvstore.server.node.member import load_applied
    from kvstore.server.snapshot.errors import SnapshotError
    from kvstore.server.snapshot.own_database import opened

    if (data_dir / DATABASE).is_file():
        with suppress(SnapshotError), opened(str(data_dir / DATABASE)) as tables:
            return load_applied(tables)
    return None


def stored_progress(data_dir: Path, current: str) -> Progress | None:
    """Return where a directory's log ends, or else its database; None if neither has an entry."""
    log = _read_log(data_dir, applied_index=sys.maxsize)
    return _progress(data_dir, current, _last_entry(log) if log else applied_entry(data_dir))


def usable_progress(data_dir: Path, current: str) -> Progress | None:
    """Like `stored_progress`, but ignore a log that does not match the directory's database."""
    from kvstore.server.bootstrap.datadir import log_mismatch  # Windows cannot import it

    if (applied := applied_entry(data_dir)) is None:
        return None
    log = _read_log(data_dir, applied.index)
    if log is None or log_mismatch(applied, log, data_dir / WAL):
        return _progress(data_dir, current, applied)
    return _progress(data_dir, current, _last_entry(log))


def move_aside(paths: Iterable[Path], directory: Path) -> Path | None:
    """Move the paths that exist into a new backup directory; return it, or None if none exists."""
    existing = [path for path in paths if path.exists() or path.is_symlink()]
    if not existing:
        return None
    prefix = time.strftime("backup-%Y%m%d-%H%M%S-")
    backup = directory / Path(tempfile.mkdtemp(prefix=prefix, dir=directory)).name
    for path in existing:
        path.rename(backup / path.name)
    return backup


def _read_log(data_dir: Path, applied_index: int) -> Recovered | None:
    if paths := segments(data_dir):
        with suppress(StorageError), closing(segment_files(map(str, paths))) as files:
            return replay(files, Retention(applied_index)).recovered()
    return None


def _last_entry(log: Recovered) -> SnapshotMeta:
    term = log.entries[-1][0] if log.entries else log.snapshot.term
    return SnapshotMeta(log.snapshot.index + len(log.entries), term)


def _progress(data_dir: Path, current: str, last: SnapshotMeta | None) -> Progress | None:
    if last is None or not last.index:
        return None
    # A directory that has only lost its identity file may still have the newest writes.
    is_unknown = not current or not (data_dir / IDENTITY).exists()
    is_current = is_unknown or cluster_incarnation(data_dir) == current
    return Progress(is_current, untagged(last.term), last.index)
