"""Create the data directory for a member of a new cluster from a snapshot file.

Everything is built under a name that no server looks at, and renamed at the very end. So a restore
that is killed leaves nothing that a server would start from, and the next one cleans up. The same
file and cluster flags give every member the same data, so the members agree without communicating.
The work happens inside the data directory, since a rename cannot cross a mount point.
"""

import logging
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from kvstore.server.bbolt.errors import BoltDamaged
from kvstore.server.bbolt.reader import Database
from kvstore.server.bootstrap.creation import is_created_with
from kvstore.server.bootstrap.datadir import (
    LOCK_FILE,
    UNFINISHED,
    DataDirError,
    create_member,
    lock,
)
from kvstore.server.bootstrap.state import read_header
from kvstore.server.config.config import Config
from kvstore.server.config.rules import verify_bootstrap
from kvstore.server.membership.cluster import Cluster
from kvstore.server.membership.ids import compute_member_id
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.file import open_snapshot
from kvstore.server.snapshot.load import Loaded, load
from kvstore.server.snapshot.progress import Progress, unreported
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.backend.readonly import LmdbFile
from kvstore.server.storage.durable import make_directory, replace_durably
from kvstore.server.storage.errors import StorageError
from kvstore.server.storage.wal.log import Wal, is_temporary, read_metadata, remove_log

log = logging.getLogger("snapshot")


@dataclass(frozen=True, slots=True)
class Restore:
    path: str
    check_digest: bool = True
    """Require a digest, and check it."""
    bump_revision: int | None = None
    """Raise the revision by this much and mark everything up to there as compacted; 0: do
    neither; None: raise it by the clock (`mvcc.bump`)."""
    reached_revision: int = 0
    """A revision that the old cluster is known to have reached. The bump begins no lower."""
    progress: Progress = unreported


def restore_member(config: Config, restore: Restore) -> Loaded:
    """Durably restore the member that `config` names (name, directories, initial-* settings).

    Raises:
        ConfigError: the settings do not describe a cluster.
        DataDirError: the directories are in use or cannot be written.
        SnapshotError, OSError: the snapshot is invalid, or cannot be read.
        StorageError: writing fails.
    """
    verify_bootstrap(config)
    data_dir = Path(config.data_dir)
    wal_dir = Path(config.wal_dir) if config.wal_dir else None
    if wal_dir is not None and wal_dir.resolve() == (data_dir / "member" / "wal").resolve():
        wal_dir = None
    existing_dir = next(path for path in (data_dir, *data_dir.parents) if path.is_dir())
    with open_snapshot(
        restore.path,
        digest_needed=restore.check_digest,
        check_digest=restore.check_digest,
        scratch=str(existing_dir),
        progress=restore.progress,
    ) as database:
        try:
            with _staging_directory(data_dir, wal_dir) as unfinished:
                loaded = _fill(config, database, restore, unfinished, wal_dir)
                replace_durably(str(unfinished), str(data_dir / "member"))
        except (SnapshotError, BoltDamaged) as error:
            raise SnapshotError(f"{restore.path}: {error}") from error
        except OSError as error:
            raise DataDirError(f"restoring to {data_dir}: {error}") from error
    log.info(
        "restored snapshot",
        extra={
            "path": restore.path,
            "data-dir": str(data_dir),
            "revision": loaded.revision,
            "compact-revision": loaded.compact_revision,
        },
    )
    return loaded


def _fill(
    config: Config, database: Database, restore: Restore, root: Path, wal_dir: Path | None
) -> Loaded:
    """Create the member's backend and log in a new directory."""
    make_directory(str(root / "snap"))
    backend = LmdbBackend(root / "snap" / "db")
    try:
        loaded = load(
            database, backend, restore.bump_revision, restore.progress, restore.reached_revision
        )
        initial = dict(config.initial_cluster)
        token = config.initial_cluster_token
        cluster = Cluster.bootstrap(backend, initial, token)
        member_id = compute_member_id(initial[config.name], token)
        create_member(wal_dir or root / "wal", backend, cluster, member_id)
    finally:
        backend.close()
    return loaded


@contextmanager
def _staging_directory(data_dir: Path, wal_dir: Path | None) -> Iterator[Path]:
    """Check that no data exists yet, and yield a new directory that is removed unless renamed."""
    is_new = not data_dir.exists()
    unfinished = data_dir / UNFINISHED
    make_directory(str(data_dir))
    descriptor = lock(data_dir)
    try:
        if set(os.listdir(data_dir)) - {LOCK_FILE, UNFINISHED}:
            raise DataDirError(f'data-dir "{data_dir}" not empty or could not be read')
        with ExitStack() as undo:
            if is_new:
                undo.callback(_remove_if_empty, data_dir)
            if wal_dir is not None:
                _clear_wal_dir(wal_dir, unfinished)
            shutil.rmtree(unfinished, ignore_errors=True)
            undo.callback(shutil.rmtree, unfinished, ignore_errors=True)
            if wal_dir is not None:
                if not wal_dir.exists():
                    undo.callback(_remove_if_empty, wal_dir)
                undo.callback(_remove_own_log, wal_dir, unfinished)
            make_directory(str(unfinished))
            yield unfinished
            undo.pop_all()
    finally:
        os.close(descriptor)


def _clear_wal_dir(wal_dir: Path, unfinished: Path) -> None:
    """Remove the log of a restore that was killed. Raises DataDirError if any other is there."""
    _remove_own_log(wal_dir, unfinished)
    if wal_dir.exists() and not all(map(is_temporary, os.listdir(wal_dir))):
        raise DataDirError(f'wal-dir "{wal_dir}" exists, and is not empty: move it aside')


def _remove_own_log(wal_dir: Path, unfinished: Path) -> None:
    """Remove the log that was created with an unfinished database. No member has run from it."""
    database = unfinished / "snap" / "db"
    if not Wal.exists(wal_dir) or not database.exists():
        return
    try:
        with closing(LmdbFile(str(database))) as tables:
            is_own = is_created_with(tables, read_header(wal_dir, read_metadata(str(wal_dir))))
    except StorageError:  # a restore creates the log only once its database is whole
        return
    if is_own:
        remove_log(str(wal_dir))


def _remove_if_empty(directory: Path) -> None:
    with suppress(OSError):
        directory.rmdir()
