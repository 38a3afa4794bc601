"""Reads the facts from a member's data directory, and changes nothing there."""

import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.cli.local.planning.facts import Directory, Log, MemberList
from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.damage import is_damage
from kvstore.server.bootstrap.datadir import log_mismatch, received_snapshot
from kvstore.server.bootstrap.errors import DataDirError
from kvstore.server.bootstrap.state import PLAN, Header, read_header
from kvstore.server.identity.values import Identity
from kvstore.server.membership import changes
from kvstore.server.membership.cluster import load_members, load_removed
from kvstore.server.membership.terms import load_terms
from kvstore.server.migrate.directory import STAGING
from kvstore.server.node import conf_changes
from kvstore.server.node.applied import load_applied
from kvstore.server.node.bootstrap import FIRST_INDEX
from kvstore.server.node.request import HEADER_SIZE, Kind
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.file import is_etcd_database
from kvstore.server.snapshot.own_database import opened
from kvstore.server.storage.backend.contract import AUTH, LEASES, REVISIONS, TABLES
from kvstore.server.storage.errors import StorageError
from kvstore.server.storage.wal.replay import SUFFIX, Recovered, Retention, replay
from kvstore.server.storage.wal.segment_file import segment_files
from raft import CONF_CHANGE, Entry, EntryTerm, SnapshotMeta, untagged

WAL: Final = Path("member", "wal")
SNAP: Final = Path("member", "snap")
DATABASE: Final = SNAP / "db"
IDENTITY: Final = SNAP / identity_file.NAME
OVERWRITTEN: Final = "overwritten"
"""Marks a directory that was overwritten in place. Its member may have committed new writes into
the old database, which then looks current but lacks the writes in between."""


class _Obstacle(Exception):
    """A directory cannot be read, although it may be intact."""


class _Database(NamedTuple):
    applied: SnapshotMeta
    members: MemberList
    removed: set[int]
    terms: list[tuple[int, EntryTerm]]
    is_empty: bool


def segments(data_dir: Path) -> list[Path]:
    """Return the files of a directory's Raft log, oldest first."""
    try:
        return sorted(path for path in (data_dir / WAL).iterdir() if path.suffix == SUFFIX)
    except FileNotFoundError, NotADirectoryError:
        return []


def has_data(data_dir: Path) -> bool:
    """Return whether a directory has a log or a database, or may have one."""
    try:
        return bool(segments(data_dir)) or (data_dir / DATABASE).exists()
    except PermissionError:
        return True


def read_wal_header(data_dir: Path) -> Header:
    """Return the header of a log that is known to be intact."""
    log = _read_log(data_dir, sys.maxsize)
    return read_header(data_dir / WAL, log.metadata if log else b"")


def lacks_entry(data_dir: Path, index: int) -> bool:
    """Return whether a directory's log is damaged, or ends before an index."""
    with suppress(_Obstacle, OSError):
        log = _read_log(data_dir, sys.maxsize)
        return log is None or log.snapshot.index + len(log.entries) < index
    return False


def read_directory(
    data_dir: Path, *, verify: bool, is_paused: bool = False, skips_log: bool = False
) -> Directory | None:
    """Return the facts about a directory, or None if it has no data.

    Args:
        verify: check every stored value, which takes about as long as the member's start.
        is_paused: its member has the files open, but cannot write.
        skips_log: treat its log as unreadable.
    """
    if not has_data(data_dir):
        return None
    identity = None
    try:
        with suppress(DataDirError, IsADirectoryError, NotADirectoryError):
            identity = identity_file.load(data_dir / SNAP)
        return _read(data_dir, identity, verify, is_paused, skips_log)
    except (_Obstacle, OSError, StorageError) as error:
        return Directory(
            name=data_dir.name, incarnation=_incarnation(identity), obstacle=str(error)
        )


def _read(
    data_dir: Path, identity: Identity | None, verify: bool, is_paused: bool, skips_log: bool
) -> Directory | None:
    if (data_dir / SNAP / PLAN).exists() or (data_dir / WAL / STAGING).exists():
        raise _Obstacle("its member has yet to finish a conversion")
    database = _read_database(data_dir / DATABASE, verify, is_paused)
    applied_index = database.applied.index if database else sys.maxsize
    log = None if skips_log else _read_log(data_dir, applied_index)
    if log and database and log.snapshot.index > database.applied.index:
        received = received_snapshot(data_dir / SNAP, log.snapshot.index)  # a start installs it
        database = _read_database(received, verify, is_paused) or database
    if database and database.is_empty and not segments(data_dir):
        return None  # a first start was interrupted, and simply begins again
    header = read_header(data_dir / WAL, log.metadata) if log else None
    fits = bool(log and database and not log_mismatch(database.applied, log, data_dir / WAL))
    if fits and header and identity and identity.directory != header.directory:
        identity = None  # the file is from another directory
    needs_identity = (data_dir / IDENTITY).exists() or any(
        info.dir_incarnation for info in (database.members if database else ())
    )
    is_overwritten = (data_dir / OVERWRITTEN).exists()
    damage = (
        (is_overwritten, "was overwritten while in use"),
        (database is None, "has no readable database"),
        (log is None, "has no readable log"),
        (not fits, "has a log that does not fit its database"),
        (needs_identity and identity is None, "has lost its identity file"),
    )
    found = Directory(
        name=data_dir.name,
        incarnation=_incarnation(identity),
        member_id=header.member_id if header else 0,
        identity=identity,
        reached=log.hard_state.commit if log else 0,
        seed=(header.seed or "") if header else "",
        damage=next((text for holds, text in damage if holds), ""),
        has_log=fits,
        is_overwritten=is_overwritten,
    )
    return _with_data(found, database, log if fits else None) if database else found


def _with_data(found: Directory, database: _Database, log: Recovered | None) -> Directory:
    applied = database.applied
    unapplied = log.entries[applied.index - log.snapshot.index :] if log else []
    committed = max(applied.index, log.hard_state.commit if log else 0)
    terms = [*database.terms, (applied.index, applied.term)]
    lists = [database.members]
    for index, entry in enumerate(unapplied, applied.index + 1):
        if entry[0] != terms[-1][1]:
            terms.append((index, entry[0]))
        for changed in _changed_list(lists[-1], entry):
            lists = [*lists, changed] if index > committed else [changed]
    left = {info.id for info in database.members} - {info.id for info in lists[0]}
    term = untagged(unapplied[-1][0] if unapplied else applied.term)
    return replace(
        found,
        log=Log(term, applied.index + len(unapplied), committed, tuple(terms)),
        lists=tuple(lists),
        removed=frozenset(database.removed | left),
    )


def _changed_list(members: MemberList, entry: Entry) -> Iterator[MemberList]:
    """Yield the member list after an entry, if the entry adds, removes or promotes a member."""
    _, entry_type, data = entry
    if entry_type != CONF_CHANGE or (change := conf_changes.read(data)) is None:
        return
    [(_, member_id)] = change.changes
    kind = change.context[0]
    others = tuple(info for info in members if info.id != member_id)
    if kind == Kind.MEMBER_REMOVE:
        yield others
    elif kind == Kind.MEMBER_PROMOTE:
        yield tuple(i if i in others else replace(i, is_learner=False) for i in members)
    elif others == members:
        yield (*members, changes.decode_add(change.context[HEADER_SIZE:])[0])


def _read_database(path: Path, verify: bool, is_paused: bool) -> _Database | None:
    if not path.is_file():
        return None
    if is_etcd_database(path):
        raise _Obstacle("its database is a snapshot, or was written by etcd")
    try:
        with opened(str(path), is_paused=is_paused) as tables:
            for table in TABLES if verify else ():
                for _ in tables.scan(table, b"", None):  # a scan compares all checksums
                    pass
            if (applied := load_applied(tables)) is None:
                return None
            has_rows = any(any(tables.scan(each, b"", None)) for each in (REVISIONS, LEASES, AUTH))
            is_empty = applied.index <= FIRST_INDEX and not has_rows
            members = tuple(load_members(tables))
            removed = load_removed(tables)
            return _Database(applied, members, removed, [*load_terms(tables)], is_empty)
    except SnapshotError as error:
        if not is_damage(error):
            raise _Obstacle(error) from error
    return None


def _read_log(data_dir: Path, applied_index: int) -> Recovered | None:
    if paths := segments(data_dir):
        try:
            with closing(segment_files(map(str, paths))) as files:
                return replay(files, Retention(applied_index)).recovered()
        except StorageError as error:
            if not is_damage(error):
                raise _Obstacle(error) from error
    return None


def _incarnation(identity: Identity | None) -> int:
    return identity.cluster_incarnation.id if identity and identity.cluster_incarnation else 0
