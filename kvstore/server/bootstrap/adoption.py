"""Start from a database that has no log of ours: etcd's directory, or ``--force-new-cluster``.

1. The new database and log are built in a subdirectory beside the old ones. A failure or a kill
   leaves the old files as they were.
2. A plan that lists all renames is made durable. From here on, every start completes it.
3. The old files move aside, the new ones take their place, and the plan is removed.

Files are moved one by one, because their directories may be mount points or hold the user's files.
"""

import errno
import fcntl
import json
import logging
import os
import re
import secrets
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from kvstore.server.bbolt.errors import BoltDamaged
from kvstore.server.bbolt.reader import Database
from kvstore.server.bootstrap.creation import create_at
from kvstore.server.bootstrap.errors import DataDirError
from kvstore.server.bootstrap.etcd_member import Origin, confirm, examine
from kvstore.server.bootstrap.force_new_cluster import log_bump
from kvstore.server.bootstrap.refusals import check_restored_members
from kvstore.server.bootstrap.state import PLAN
from kvstore.server.config.config import Config
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.membership.ids import compute_cluster_id, fresh_member_id
from kvstore.server.node.bootstrap import first_position
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.file import is_etcd_database, open_snapshot
from kvstore.server.snapshot.load import load
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.durable import (
    make_directory,
    replace_durably,
    sync_data,
    sync_directory,
)
from kvstore.server.storage.errors import WrongFormat

log = logging.getLogger("server")

_STAGING: Final = "kvstore-adoption.tmp"
_OLD_FILES: Final = {
    "snap": re.compile(r"db|identity|[0-9a-f]{16}(-[0-9a-f]{16}\.snap(\.broken)?|\.snap\.db)"),
    "wal": re.compile(r"[01]\.tmp|[0-9a-f]{16}-[0-9a-f]{16}\.wal(\.broken)?"),
}


def adopt_etcd(config: Config, snap_dir: Path, segments: Sequence[Path]) -> None:
    """Convert the directory of an etcd member. Raises DataDirError, StorageError, OSError."""
    path = snap_dir / "db"
    try:
        if not is_etcd_database(path):
            raise ValueError(f"{path} is missing or is not etcd's database")
        with _opened(path) as database:
            origin = examine(database, segments, snap_dir)
            if not config.force_new_cluster:
                check_restored_members(config, origin.members)
            _adopt(database, origin, snap_dir, segments[0].parent, "member.etcd")
    except (ValueError, DecodeError, SnapshotError, BoltDamaged) as error:
        raise DataDirError(
            f"data directory {config.data_dir} was written by etcd and cannot be adopted: {error}."
            " Nothing was changed. Save a snapshot with etcdctl and restore it with"
            " `kvstore snapshot restore`"
        ) from WrongFormat(error)  # etcd may still be able to use these files


def adopt_database(config: Config, snap_dir: Path, wal_dir: Path) -> None:
    """Make a cluster of one from a database or snapshot without a log. Raises as `adopt_etcd`."""
    urls = config.initial_advertise_peer_urls
    # Draw new ids, so that the old log and the old members are rejected if they reappear.
    own_id = fresh_member_id(urls, secrets.randbits(64))
    members = [MemberInfo(own_id, "", urls)]
    origin = Origin(compute_cluster_id([own_id]), own_id, members, first_position([own_id]))
    try:
        with _opened(snap_dir / "db") as database:
            _adopt(database, origin, snap_dir, wal_dir, "member.old", config.bump_revision)
    except (SnapshotError, BoltDamaged) as error:
        raise DataDirError(f"cannot force a new cluster in {config.data_dir}: {error}") from error
    log.warning("forced a new cluster without a log: writes that only the log had are lost")
    log_bump(config.bump_revision)


@contextmanager
def _opened(path: Path) -> Iterator[Database]:
    """Open a database under a file lock, which fails if etcd is still using it."""
    with path.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise DataDirError(f"{path} is in use by another process: stop etcd first") from error
        with open_snapshot(str(path), scratch=str(path.parent)) as database:
            yield database


def _adopt(
    database: Database,
    origin: Origin,
    snap_dir: Path,
    wal_dir: Path,
    aside: str,
    bump: int | None = 0,
) -> None:
    log.info("converting the database", extra={"path": str(snap_dir / "db")})
    draft = snap_dir / _STAGING / PLAN
    _remove_staging(snap_dir, wal_dir)
    try:
        _build(database, origin, snap_dir / _STAGING, wal_dir / _STAGING, bump)
        with draft.open("x") as file:
            json.dump(_plan(snap_dir, wal_dir, aside), file)
            file.flush()
            sync_data(file.fileno())
    except BaseException:
        _remove_staging(snap_dir, wal_dir)
        raise
    replace_durably(str(draft), str(snap_dir / PLAN))
    finish_adoption(snap_dir, wal_dir)


def _build(
    database: Database, origin: Origin, snap_dir: Path, wal_dir: Path, bump: int | None
) -> None:
    make_directory(str(snap_dir))
    backend = LmdbBackend(snap_dir / "db")
    try:
        load(database, backend, bump)
        confirm(origin.unconfirmed, backend)
        cluster = Cluster.write(backend, origin.cluster_id, origin.members)
        create_at(wal_dir, backend, cluster, origin.member_id, origin.position)
    finally:
        backend.close()


def _plan(snap_dir: Path, wal_dir: Path, aside: str) -> list[list[str]]:
    """Create the directories for the old files, and return the renames as (source, target).

    The database comes first: with ours in place, etcd cannot mistake the directory for a new one.
    """
    root = snap_dir.parent.parent
    names = (f"{aside}.{number}" if number else aside for number in count())
    name = next(n for n in names if all(_unused(d / n) for d in (root, snap_dir, wal_dir)))
    moves: list[tuple[Path, Path]] = []
    for kind, folder in (("snap", snap_dir), ("wal", wal_dir)):
        if old := _files(kind, folder):
            target = _make_aside(folder, root / name / kind, folder / name)
            moves += [(path, target / path.name) for path in old]
        moves += [(path, folder / path.name) for path in _files(kind, folder / _STAGING)]
    # Relative where possible: the next start may find the directory under another name.
    root = root.absolute()
    return [[str(path.absolute()).removeprefix(f"{root}/") for path in move] for move in moves]


def _files(kind: str, folder: Path) -> list[Path]:
    return sorted(path for path in folder.iterdir() if _OLD_FILES[kind].fullmatch(path.name))


def _unused(path: Path) -> bool:
    """Whether a path is absent, or holds only the empty directories of an interrupted attempt."""
    if path.is_symlink() or not path.is_dir():
        return not os.path.lexists(path)
    return all(child.name in _OLD_FILES and _unused(child) for child in path.iterdir())


def _make_aside(folder: Path, preferred: Path, fallback: Path) -> Path:
    """Create `preferred`, or `fallback` if a trial rename from `folder` crosses a mount point."""
    empty = folder / _STAGING / "aside"
    empty.mkdir(mode=0o700)
    make_directory(str(preferred.parent))
    try:
        replace_durably(str(empty), str(preferred))
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        replace_durably(str(empty), str(fallback))
        return fallback
    return preferred


def finish_adoption(snap_dir: Path, wal_dir: Path) -> None:
    """Finish the renames in the `PLAN` file, if it exists. Raises DataDirError, OSError."""
    plan = snap_dir / PLAN
    root = snap_dir.parent.parent
    if not plan.exists():
        return
    try:
        moves = [(root / source, root / target) for source, target in json.loads(plan.read_bytes())]
    except (ValueError, TypeError) as error:
        raise DataDirError(f"{plan} is damaged: {error}") from error
    for source, target in moves:
        if not os.path.lexists(target):
            os.rename(source, target)
        elif source.parent.name == _STAGING and source.exists():
            raise DataDirError(f"{target} appeared during an interrupted conversion: move it away")
        sync_directory(str(target.parent))
    aside = {str(target.parent) for source, target in moves if source.parent.name != _STAGING}
    log.warning(
        "converted the data directory; the previous files were moved to %s",
        " and ".join(sorted(aside)),
    )
    _remove_staging(snap_dir, wal_dir)
    plan.unlink()
    sync_directory(str(snap_dir))


def _remove_staging(*folders: Path) -> None:
    for folder in folders:
        shutil.rmtree(folder / _STAGING, ignore_errors=True)
