"""Migrate a data directory of version 0.1.0 in place, safely across crashes and a full disk.

1. Check the log and the database.
2. Write the converted log as a single segment in the subdirectory `STAGING`.
3. Rename that segment into the log's directory. This commits the migration: until now 0.1.0 could
   still use the directory, and from now on it refuses to.
4. Remove the old segments, convert the database in one commit, and remove `STAGING`.

After an interruption, the next start begins at step 4 if it finds the new segment, else at step 1.
The log's directory itself is never renamed: it may be a mount point, or hold other files.
"""

import json
import logging
import os
import re
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from kvstore.server.config.config import Config
from kvstore.server.formats import LOG
from kvstore.server.migrate import format1
from kvstore.server.node.applied import load_applied
from kvstore.server.storage.backend.contract import META, TABLES, Readable, load_format
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.backend.pages import check_pages
from kvstore.server.storage.backend.readonly import LmdbFile
from kvstore.server.storage.durable import replace_durably, sync_directory
from kvstore.server.storage.errors import BackendFailed, StorageError, WalFailed
from kvstore.server.storage.wal.frame import HEADER_BYTES, SEGMENT, Frame, largest_frame, read_frame
from kvstore.server.storage.wal.log import SEGMENT_BYTES, Batch, Recovered, Wal
from kvstore.server.storage.wal.replay import HEADER_SALT
from raft import Entry

log = logging.getLogger("server")

STAGING: Final = "migration-from-0.1.0"

_SEGMENTS: Final = r"[0-9a-f]{16}-[0-9a-f]{16}\.wal"
_STAGED: Final = rf"{_SEGMENTS}(\.tmp)?"
_LEFTOVERS: Final = r"[0-9a-f]{16}\.snap(\.receiving|-lock)|to-[0-9a-f]{1,16}-\d+\.copy(-lock)?"
"""Temporary files of snapshots that 0.1.0 was receiving or sending."""
_BATCH_BYTES: Final = 16 << 20
_ENTRY_BYTES: Final = 32
"""Upper bound on the encoding overhead of one entry in a batch."""
_HEADER_BYTES: Final = 64 << 10
"""Upper bound on a segment's first frame."""


def migrate(config: Config) -> None:
    """Migrate the member's data if 0.1.0 wrote it. The caller holds the directory's lock.

    Raises StorageError.
    """
    wal_dir = Path(config.wal_dir or f"{config.data_dir}/member/wal")
    database = Path(config.data_dir, "member", "snap", "db")
    try:
        versions = {segment_version(path) for path in _files(wal_dir, _SEGMENTS)}
    except OSError as error:
        raise StorageError(f"cannot read the log in {wal_dir}: {error}") from error
    committed = LOG.newest in versions and os.path.isdir(wal_dir / STAGING)
    if not committed and format1.VERSION not in versions:
        return
    if not committed and LOG.newest in versions:
        raise StorageError(
            f"{wal_dir} has log segments of both kvstore 0.1.0 and a later version: restore a"
            " backup into an empty directory, not over other data"
        )
    if not os.path.exists(database):
        raise StorageError(f"{database} is missing, although the log in {wal_dir} belongs to it")
    log.warning(
        "migrating the data of kvstore 0.1.0; members that still run 0.1.0 cannot work with this"
        " one, so stop them all and start them with this version",
        extra={"data-dir": config.data_dir},
    )
    try:
        if not committed:
            _replace_log(wal_dir, database, min_ttl_s=-(-3 * config.election_ms // 2000))
        _finish(wal_dir, database)
    except (OSError, WalFailed, BackendFailed) as error:
        raise StorageError(
            f"cannot migrate {config.data_dir} from kvstore 0.1.0: {error}. No data is lost: fix"
            " the cause and start again. The migration needs space for a second copy of the log"
        ) from error
    log.info("migrated the data of kvstore 0.1.0", extra={"data-dir": config.data_dir})


def require_migrated(tables: Readable, path: Path) -> None:
    """Raise StorageError if 0.1.0 wrote a database. Only a start converts it, with its log."""
    if load_format(tables) is None and load_applied(tables):
        raise StorageError(
            f"{path} was written by kvstore 0.1.0: start the member once to migrate it"
        )


def _replace_log(wal_dir: Path, database: Path, min_ttl_s: int) -> None:
    staging = wal_dir / STAGING
    wal, old = Wal.open(wal_dir)
    with closing(wal):
        for note in old.notes:
            log.warning("%s", note)
        _prepare_database(database, old)
        _remove(database.parent, _LEFTOVERS)
        _remove(staging, _STAGED)
        try:
            _write_log(staging, old, _convert(wal_dir, old, min_ttl_s))
            (segment,) = _files(staging, _SEGMENTS)
            os.replace(segment, wal_dir / segment.name)
        except OSError, WalFailed:
            with suppress(OSError):  # free the disk space of the failed attempt
                _remove(staging, _STAGED)
                staging.rmdir()
            raise


def _finish(wal_dir: Path, database: Path) -> None:
    sync_directory(str(wal_dir))  # the new segment must be durable before the old ones go
    for path in _files(wal_dir, _SEGMENTS):
        if segment_version(path) == format1.VERSION:
            path.unlink()
    sync_directory(str(wal_dir))
    with closing(LmdbBackend(database)) as backend:
        if load_format(backend) is None:
            format1.convert_tables(backend)
    staging = wal_dir / STAGING
    _remove(staging, _STAGED)
    if not any(staging.iterdir()):
        staging.rmdir()
        sync_directory(str(wal_dir))


def _prepare_database(database: Path, old: Recovered) -> None:
    """Check that the database fits the log. Install a pending snapshot, as 0.1.0 would have."""
    first = old.snapshot.index
    last = old.snapshot.index + len(old.entries)
    received = database.with_name(f"{first:016x}.snap")
    applied = _check(database, old)
    if applied < first and received.exists() and _check(received, old) == first:
        replace_durably(str(received), str(database))
    elif not first <= applied <= last:
        raise StorageError(
            f"cannot migrate {database}: it is at log index {applied}, outside of the log"
            f" ({first} to {last}): one of the two was replaced or lost"
        )


def _check(path: Path, old: Recovered) -> int:
    """Verify a database file without changing it, and return its applied index."""
    check_pages(str(path))
    with closing(LmdbFile(str(path))) as tables:
        for table in TABLES:
            for _ in tables.scan(table, b"", None):  # verifies the checksums
                pass
        applied = load_applied(tables)
        # Refuse development versions with sessions too: they used format 1 for different entries.
        if applied is None or load_format(tables) is not None or tables.get(META, b"lives"):
            raise StorageError(
                f"cannot migrate {path}: its log has format 1, but kvstore 0.1.0 did not write this"
                " database. Save a snapshot with the version that did, and restore it"
            )
        cluster_id = int.from_bytes(tables.get(META, b"cluster_id") or b"", "big")
        if cluster_id != _cluster_id(old):
            raise StorageError(f"cannot migrate {path}: it belongs to another cluster than the log")
        return applied.index


def _cluster_id(old: Recovered) -> int | None:
    with suppress(ValueError, KeyError, TypeError):
        return int(json.loads(old.metadata)["cluster_id"])
    return None


def _convert(wal_dir: Path, old: Recovered, min_ttl_s: int) -> list[Batch]:
    """Return all entries, committed or not, in the current format."""
    batches: list[Batch] = []
    entries: list[Entry] = []
    bytes_left = 0
    for index, entry in enumerate(old.entries, old.snapshot.index + 1):
        if bytes_left <= 0:
            entries = []
            bytes_left = _BATCH_BYTES
            batches.append(Batch(first_index=index, entries=entries))
        try:
            entries.append(format1.convert_entry(entry, min_ttl_s))
        except ValueError as error:
            raise StorageError(
                f"cannot migrate entry {index} of the log in {wal_dir}: {error}. Save a snapshot"
                " with the version that wrote it, and restore that"
            ) from error
        bytes_left -= len(entry[2]) + _ENTRY_BYTES
    return batches


def _write_log(staging: Path, old: Recovered, batches: list[Batch]) -> None:
    size = sum(largest_frame(batch.size + _ENTRY_BYTES * len(batch.entries)) for batch in batches)
    wal = Wal.create(
        staging,
        old.metadata,
        snapshot=old.snapshot,
        segment_bytes=max(SEGMENT_BYTES, size + 2 * _HEADER_BYTES),
    )
    with closing(wal):
        for batch in (*batches, Batch(old.hard_state)):
            wal.append([batch])


def segment_version(segment: Path) -> int | None:
    """Return the format of a segment; None if it is damaged or not ours, such as one of etcd's."""
    with segment.open("rb") as file:
        data = file.read(_HEADER_BYTES)
    chained_to = int.from_bytes(data[HEADER_BYTES - 8 : HEADER_BYTES - 4], "little")
    frame = read_frame(data, 0, 1, chained_to, HEADER_SALT)
    if isinstance(frame, Frame) and frame.kind == SEGMENT:
        return int.from_bytes(frame.payload[:4], "little")
    return None


def _files(directory: Path, pattern: str) -> list[Path]:
    if not directory.is_dir():
        return []
    return [p for p in sorted(directory.iterdir()) if re.fullmatch(pattern, p.name) and p.is_file()]


def _remove(directory: Path, pattern: str) -> None:
    for path in _files(directory, pattern):
        path.unlink()
