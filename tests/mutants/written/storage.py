"""Mutants of storage: replay and release of the log, commits of the backend, snapshots, syncs."""

import contextlib
from dataclasses import replace
from typing import Any

import lmdb

from kvstore.server.main import outside
from kvstore.server.node import member as member_module
from kvstore.server.node.member import Member
from kvstore.server.storage import durable, ring
from kvstore.server.storage.backend import lmdb as lmdb_backend
from kvstore.server.storage.backend.contract import ABSENT, LEASES, REVISIONS, WriteBuffer
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.storage.wal import log as wal
from kvstore.server.storage.wal import replay as wal_replay
from kvstore.server.storage.wal import writer as wal_writer
from kvstore.server.storage.wal.replay import Replay
from kvstore.server.storage.wal.ring_writer import RingWriter
from tests.mutants.patches import Patches
from tests.mutants.written.registry import Chaos, Power, Sim, aimed, mutant

BEHIND = Sim(faults=("hold", "ambush", "slow_disk", "crash"), chaos_s=30.0, clients=6, watchers=0)
"""A simulation in which members fall behind, and crash while they receive snapshots."""
CUTS = Sim(faults=("slow_disk", "crash", "crash_all", "ambush"), chaos_s=30.0, watchers=0)
STATES = ("equal index, equal state", "equal revision, equal events", "dense revisions",
          "answers agree with the history", "a value is written once")  # fmt: skip
STARTS = ("a member starts with what it had",)
LOST = ("power: acknowledged write lost", "power: a member does not start",
        "power: a member does not serve")  # fmt: skip
GONE = ("set: lost write", "recovery: no recovery", "logs: crash in the log",
        "hashes: members differ")  # fmt: skip


@mutant("data and applied index are one", "scenario 22", *STATES, *STARTS)
def applied_index_ahead_of_the_data(patch: Patches) -> None:
    @patch.around(member_module, "store_applied")
    def store(original: Any, backend: Any, meta: Any) -> None:
        index = meta.index + 1 if meta.index > 20 else meta.index
        original(backend, meta._replace(index=index))


@mutant("data and applied index are one", "scenario 22", *STATES, *STARTS)
def applied_index_behind_the_data(patch: Patches) -> None:
    @patch.around(member_module, "store_applied")
    def store(original: Any, backend: Any, meta: Any) -> None:
        index = meta.index - 1 if meta.index > 20 else meta.index
        original(backend, meta._replace(index=index))


@mutant("what is being committed is still seen", "RNG-28", *STATES, "a member fails")
def frozen_writes_not_seen_by_reads(patch: Patches) -> None:
    patch.set(WriteBuffer, "get", lambda self, t, key: self.pending[t].get(key, ABSENT))


@mutant("what is being committed is still seen", "WCH-11", *STATES, "watch delivery")
def frozen_writes_not_seen_by_scans(patch: Patches) -> None:
    @patch.around(WriteBuffer, "overlay")
    def overlay(original: Any, self: WriteBuffer, *where: Any) -> Any:
        frozen, self.frozen = self.frozen, None
        try:
            return original(self, *where)
        finally:
            self.frozen = frozen


@mutant("a commit is one", "scenario 22", *STATES, *STARTS, "no key of an unknown lease")
def commit_without_its_leases(patch: Patches) -> None:
    @patch.around(WriteBuffer, "freeze")
    def freeze(original: Any, self: WriteBuffer) -> Any:
        frozen = original(self)
        if frozen is not None and len(frozen[LEASES]) > 1:
            return {**frozen, LEASES: {}}
        return frozen


@mutant("a commit is one", "scenario 22", *STATES)
def commit_without_its_last_revision(patch: Patches) -> None:
    @patch.around(WriteBuffer, "freeze")
    def freeze(original: Any, self: WriteBuffer) -> Any:
        frozen = original(self)
        if frozen is not None and len(frozen[REVISIONS]) > 8:
            return {**frozen, REVISIONS: dict(sorted(frozen[REVISIONS].items())[:-1])}
        return frozen


@mutant(
    "an installed snapshot replaces what was pending",
    "scenario 23",
    *STATES,
    *STARTS,
    "what a compaction leaves",
    hunt=BEHIND,
)
def snapshot_keeps_pending_writes(patch: Patches) -> None:
    for backend in (MemoryBackend, lmdb_backend.LmdbBackend):

        @patch.around(backend, "replace")
        def replace(original: Any, self: Any, path: Any) -> Any:
            buffer = self._buffer
            old = original(self, path)
            self._buffer = buffer
            return old


@mutant(
    "an installed snapshot brings its applied index", "scenario 23", *STATES, *STARTS, hunt=BEHIND
)
def snapshot_keeps_the_applied_index(patch: Patches) -> None:
    @patch.around(Member, "_install")
    def install(original: Any, self: Member, meta: Any) -> None:
        before = self.applied_index
        original(self, meta)
        self.machine.entry_index = before


@mutant("a snapshot is what its index says", "scenario 31", *STATES)
def snapshot_without_its_leases(patch: Patches) -> None:
    @patch.around(MemoryBackend, "last_commit")
    def last_commit(original: Any, self: MemoryBackend) -> MemoryBackend:
        commit: MemoryBackend = original(self)
        commit._tables[LEASES].clear()
        return commit


@mutant("the log is kept up to what the backend has", "scenario 31", *STARTS, hunt=CUTS)
def log_released_too_early(patch: Patches) -> None:
    @patch.around(Member, "_compact_log")
    def compact(original: Any, self: Member) -> None:
        original(self)
        self._log.release(self.applied_index)


@mutant("a commit's position is what it froze", "scenario 22", *STATES, *STARTS, hunt=CUTS)
def position_taken_after_the_freeze(patch: Patches) -> None:
    @patch.around(Member, "end_commit")
    def end(original: Any, self: Member) -> None:
        if self._frozen is not None:
            self._frozen = self._frozen._replace(index=self.applied_index)
        original(self)


@mutant("a replaced end of the log stays replaced", "Raft 5.3", *STARTS, "log matching",
        "state machine safety", "leader completeness",
        hunt=aimed("shorter_end"))  # fmt: skip
def replay_keeps_replaced_entries(patch: Patches) -> None:
    @patch.around(wal_replay, "_append")
    def append(original: Any, log: Replay, batch: Any) -> None:
        at = batch.first_index - log.base_index - 1
        if 0 <= at < len(log.entries):
            log.entries[at : at + len(batch.entries)] = batch.entries
            log.state.last_index = log.base_index + len(log.entries)
        else:
            original(log, batch)


@mutant("a restart replays the whole log", "RFT-09, scenario 27", *GONE,
        hunt=Chaos(("set",), ("kill-all",), size=1))  # fmt: skip
def replay_drops_the_last_batch(patch: Patches) -> None:
    @patch.around(Replay, "recovered")
    def recovered(original: Any, self: Replay) -> Any:
        found = original(self)
        return _without_last(found)


def _without_last(found: Any) -> Any:
    if not found.entries:
        return found
    last = found.snapshot.index + len(found.entries) - 1
    hard = found.hard_state._replace(commit=min(found.hard_state.commit, last))
    return replace(found, entries=found.entries[:-1], hard_state=hard)


@mutant("nothing is acknowledged before it is written", "RFT-09, scenario 27", *GONE,
        hunt=Chaos(("set",), ("kill-all",)))  # fmt: skip
def writer_reports_before_it_writes(patch: Patches) -> None:
    import time
    from functools import partial

    def write(self: Any, token: int, batches: Any) -> None:
        self._call_soon(partial(self._on_done, token))
        time.sleep(0.05)
        self._wal.append(batches)

    patch.set(wal_writer.WalWriter, "_write", write)
    patch.set(outside, "open_ring", lambda capacity: None)


@mutant("nothing is acknowledged before it is written", "RFT-09, scenario 27", *GONE,
        hunt=Chaos(("set",), ("kill-all",)))  # fmt: skip
def ring_reports_before_it_writes(patch: Patches) -> None:
    @patch.around(RingWriter, "_on_loop")
    def on_loop(original: Any, self: Any, token: int, batches: Any, size: int) -> bool:
        def write() -> None:
            if not original(self, token, batches, size):
                self._on_thread(lambda: self._wal.append(batches), token)

        self._loop.call_soon(self._on_done, token)
        self._loop.call_later(0.05, write)
        return True


@mutant("the log is synced before it is acknowledged", "scenarios 27, 30", *LOST, hunt=Power())
def log_not_synced(patch: Patches) -> None:
    patch.set(wal, "sync_data", lambda fd: None)
    patch.set(ring, "_SYNC_DATA", 0)


@mutant("the log is released behind what is durable", "scenario 30", *LOST, hunt=Power())
def backend_not_synced(patch: Patches) -> None:
    @patch.around(lmdb, "open")
    def open_unsynced(original: Any, *arguments: Any, **options: Any) -> Any:
        return original(*arguments, **{**options, "sync": False})


@mutant("a new file's name is durable", "scenarios 29, 31", *STARTS, "a member fails",
        hunt=replace(CUTS, files=True))  # fmt: skip
def directories_not_synced(patch: Patches) -> None:
    patch.set(durable, "sync_directory", lambda path: None)
    patch.set(wal, "sync_directory", lambda path: None)
    patch.set(lmdb_backend, "sync_directory", lambda path: None)


@mutant("a failed sync ends the process", "scenario 32", "faults: failed syncs survived",
        hunt=Chaos(("register",), ("failing-sync",), fault_s=4.0))  # fmt: skip
def sync_errors_ignored(patch: Patches) -> None:
    def sync(fd: int) -> None:
        with contextlib.suppress(OSError):
            durable.sync_data(fd)

    patch.set(wal, "sync_data", sync)
