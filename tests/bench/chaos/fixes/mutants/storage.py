"""Bugs of a member's files."""

from __future__ import annotations

import os
import re
from contextlib import closing, suppress
from typing import Any

import lmdb

from jepsen.mutants.registry import Patches
from kvstore.server.bootstrap import datadir, first_start
from kvstore.server.storage.backend.contract import TABLES
from kvstore.server.storage.backend.lmdb import PACKED_SUFFIX, LmdbBackend
from kvstore.server.storage.backend.readonly import CRC_BYTES, SEEDS
from kvstore.server.storage.wal.log import Wal
from tests.bench.chaos.fixes.registry import bug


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
