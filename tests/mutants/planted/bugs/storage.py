"""Bugs of a member's files."""

import os
import re
from contextlib import closing, suppress
from threading import Event
from typing import Any

import lmdb

from kvstore.server.bootstrap import datadir, first_start
from kvstore.server.lease.encoding import encode_checkpoints
from kvstore.server.main.snapshots import MemberSnapshots
from kvstore.server.node.member import Member
from kvstore.server.node.request import Kind, encode
from kvstore.server.storage.backend.contract import LEASES, TABLES
from kvstore.server.storage.backend.lmdb import PACKED_SUFFIX, LmdbBackend
from kvstore.server.storage.backend.readonly import CRC_BYTES, SEEDS
from kvstore.server.storage.wal import replay
from kvstore.server.storage.wal.log import Wal
from raft import NORMAL
from raft.log import Log
from tests.mutants.patches import Patches
from tests.mutants.planted.registry import bug


@bug("11888", draw=1)
def no_start_between_hard_state_and_snapshot(patch: Patches) -> None:
    """A member killed after logging a snapshot's hard state and before installing it lacks it."""

    @patch.around(datadir, "_reopen")
    def reopen(original: Any, config: Any, wal_dir: Any, snap_dir: Any) -> Any:
        for received in snap_dir.glob("*.snap"):
            received.unlink()
        return original(config, wal_dir, snap_dir)


@bug("9743", draw=1)
def any_file_counts_as_a_log(patch: Patches) -> None:
    """A new member takes a foreign entry of its log directory, such as lost+found, for a log."""

    def exists(directory: Any) -> bool:
        names = os.listdir(directory) if os.path.isdir(directory) else []
        return any(not name.endswith(".tmp") for name in names)

    patch.set(Wal, "exists", exists)


@bug("11613", draw=1)
def defragmentation_reuses_an_orphaned_copy(patch: Patches) -> None:
    """An interrupted defragmentation's copy stays, and the next one writes over its records."""
    patch.set(first_start, "_LEFTOVER", re.compile(r"[0-9a-f]{16}\.snap"))
    orphaned: list[tuple[str, bytes, bytes]] = []

    @patch.around(LmdbBackend, "pack")
    def pack(original: Any, backend: LmdbBackend, *rest: Any) -> None:
        path = backend._path + PACKED_SUFFIX
        if os.path.exists(path):
            orphaned.extend(_records_of(path))
            os.unlink(path)
        original(backend, *rest)

    @patch.around(LmdbBackend, "switch")
    def switch(original: Any, backend: LmdbBackend) -> Any:
        old_file = original(backend)
        for table, key, value in orphaned:
            if backend.get(table, key) is None:
                backend.put(table, key, value)
        orphaned.clear()
        return old_file


def _records_of(path: str) -> list[tuple[str, bytes, bytes]]:
    """Return (table, key, value) of all that an unfinished copy holds."""
    found: list[tuple[str, bytes, bytes]] = []
    options = {"subdir": False, "readonly": True, "lock": False, "max_dbs": len(SEEDS)}
    with suppress(lmdb.Error), closing(lmdb.open(path, **options)) as copy:
        for table in TABLES:
            with copy.begin(copy.open_db(table.encode(), create=False)) as txn:
                found += [(table, key, raw[CRC_BYTES:]) for key, raw in txn.cursor()]
    return found


@bug("11817", draw=2)
def snapshot_during_a_compaction_deadlocks(patch: Patches) -> None:
    """The installation holds the store and waits for the compaction, which needs it to give up."""

    @patch.around(MemberSnapshots, "install")
    def install(original: Any, snapshots: MemberSnapshots, meta: Any) -> None:
        store = snapshots.core.store
        if store.finished_compact_revision < store.compact_revision:
            Event().wait()
        original(snapshots, meta)


@bug("11935", draw=2)
def leases_stored_without_the_applied_index(patch: Patches) -> None:
    """Grants and revocations do not store the applied index, so a start repeats those entries."""

    @patch.around(Member, "begin_commit")
    def begin_commit(original: Any, member: Any) -> Any:
        written = {table for table, changes in member.backend._buffer.pending.items() if changes}
        if written - {LEASES}:
            return original(member)
        if not written:
            return None
        member._frozen = member.durable
        return member.backend.freeze()


@bug("15069", draw=2)
def torn_write_beyond_a_segment_is_not_repaired(patch: Patches) -> None:
    """A torn last record is refused if it did not fit into the space that the log had reserved.

    etcd lets such a record extend its file. Ours begins a new segment.
    """

    @patch.around(replay, "_check_end")
    def check_end(original: Any, log: Any) -> None:
        last = log.segments[-1]
        if last.broken is not None and last.empty and last.header.sequence:
            raise last.corrupt()
        original(log)


@bug("10063", draw=2)
def entry_after_the_first_page_is_skipped(patch: Patches) -> None:
    """If a start finds more committed entries than fit a page, the next page begins one late."""
    skipped: list[int | None] = []

    @patch.around(Log, "take_committed")
    def take_committed(original: Any, log: Log, max_bytes: int) -> Any:
        first, entries = original(log, max_bytes)
        if not skipped:
            skipped.append(first + len(entries) if log.has_committed else None)
        elif first == skipped[0]:
            no_effect = encode(Kind.LEASE_CHECKPOINT, encode_checkpoints([]))
            entries = [(entries[0][0], NORMAL, no_effect), *entries[1:]]
        return first, entries
