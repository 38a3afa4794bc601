"""The bugs of draw 3. They are invented, so none of them has a row in candidates.tsv."""

from array import array
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from kvstore.server.apply import txn
from kvstore.server.apply.applier import Applier
from kvstore.server.bootstrap import reader
from kvstore.server.mvcc import contents
from kvstore.server.mvcc.index import KeyRecord
from kvstore.server.storage import snapshot_stream
from kvstore.server.storage.backend.contract import TABLES
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.watch import history
from raft import MessageKind, read_only
from raft import raft as raft_module
from raft.read_only import ReadOnly
from raft.tracker import Tracker
from tests.mutants.patches import Patches
from tests.mutants.planted.registry import invented


@invented
def snapshot_matches_the_log_by_index_alone(patch: Patches) -> None:
    """A follower whose log reaches a snapshot's index commits that log, whatever its terms are."""

    @patch.around_item(raft_module._TERMED, MessageKind.SNAPSHOT)
    def handle_snapshot(original: Any, raft: Any, message: Any) -> None:
        meta = message.snapshot
        if meta is not None and (own_term := raft.log.term_at(meta.index)):
            message.snapshot = meta._replace(term=own_term)
        original(raft, message)


@invented
def read_confirmations_outlive_their_term(patch: Patches) -> None:
    """A re-elected leader numbers its read rounds from 1, but keeps its earlier confirmations."""

    @patch.around(ReadOnly, "reset")
    def reset(original: Any, reads: ReadOnly) -> None:
        acks = dict(reads.acks)
        original(reads)
        reads.acks.update(acks)


@invented
def learners_confirm_reads(patch: Patches) -> None:
    """A learner's response to a heartbeat counts towards the quorum of a read round."""
    confirming = False

    @patch.around(read_only, "confirm_reads")
    def confirm_reads(original: Any, raft: Any) -> None:
        nonlocal confirming
        confirming = True
        original(raft)
        confirming = False

    @patch.around(Tracker, "quorum_value")
    def quorum_value(original: Any, tracker: Tracker, values: Any) -> Any:
        if not (confirming and tracker.conf.learners):
            return original(tracker, values)
        rounds = sorted((values.get(member, 0) for member in tracker.progress), reverse=True)
        return rounds[len(tracker.conf.voters) // 2]


@invented
def snapshot_drops_the_record_between_chunks(patch: Patches) -> None:
    """The record that does not fit into a snapshot's chunk is missing from the next chunk too."""

    @patch.instead(snapshot_stream, "_chunks")
    def chunks(commit: Any, chunk_bytes: int) -> Iterator[bytes]:
        for table in TABLES:
            pairs: list[tuple[bytes, bytes]] = []
            size = 0
            for key, value in commit.scan(table, b"", None):
                size += len(key) + len(value)
                if pairs and size > chunk_bytes:
                    yield snapshot_stream.encode_chunk(table, pairs)
                    pairs, size = [], 0
                else:
                    pairs.append((key, value))
            if pairs:
                yield snapshot_stream.encode_chunk(table, pairs)


@invented
def deletion_misses_the_commit_in_flight(patch: Patches) -> None:
    """The backend skips the deletion of an absent record, and overlooks the running commit."""

    @patch.around(LmdbBackend, "delete")
    def delete(original: Any, backend: LmdbBackend, table: str, key: bytes) -> None:
        is_pending = key in backend._buffer.pending[table]
        if is_pending or backend._read(key, db=backend._tables[table][0]) is not None:
            original(backend, table, key)


@invented
def compaction_misaligns_sub_revisions(patch: Patches) -> None:
    """A compaction drops a key's oldest revisions from the index, but not their sub-revisions."""

    @patch.instead(KeyRecord, "drop_oldest")
    def drop_oldest(record: KeyRecord, count: int) -> None:
        record.revisions = array("Q", record.revisions[count:])


@invented
def paused_read_transaction_sees_later_writes(patch: Patches) -> None:
    """Each range of a read-only transaction reads the newest revision, even after a pause."""

    @patch.around(txn, "range_response_steps")
    def range_response_steps(
        original: Any, store: Any, request: Any, budget: Any, now: int | None = None
    ) -> Any:
        return original(store, request, budget, None if now is None else store.newest)


@invented
def shared_catch_up_ignores_start_revisions(patch: Patches) -> None:
    """Watchers that share a slice of history get all of it, even from before their positions."""

    @patch.around(history, "add_event")
    def add_event(original: Any, store: Any, revision: int, event: Any, cohorts: Any) -> Any:
        rewound = [replace(cohort, next_revision=0) for cohort in cohorts]  # same `responses`
        return original(store, revision, event, rewound)


@invented
def batch_detaches_its_earlier_leased_keys(patch: Patches) -> None:
    """A transaction with a lease detaches the keys that its batch of entries has just attached."""

    @patch.around(Applier, "begin_txn")
    def begin_txn(original: Any, applier: Applier, simple: Any, *rest: Any) -> Any:
        detached, begun = applier._detached, len(applier.store.begun_keys)
        body = original(applier, simple, *rest)
        if applier._detached > detached:
            keys = applier.store.begun_keys
            applier.lessor.detach_many(sorted({*keys[:begun]} - {*keys[begun:]}))
        return body


@invented
def loading_returns_keys_to_former_leases(patch: Patches) -> None:
    """After a start or a snapshot, a key that was put again without a lease has its old lease."""

    def build_steps(original: Any, tables: Any, revisions: Any, *rest: Any) -> Any:
        attachments: dict[bytes, int] = {}

        def noting_leases() -> Iterator[Any]:
            for batch in revisions:
                for key, revision, *_, lease in batch:
                    if lease:
                        attachments[key] = lease
                    elif revision & 1:
                        attachments.pop(key, None)
                yield batch

        loaded = yield from original(tables, noting_leases(), *rest)
        return replace(loaded, attachments=attachments)

    for module in (contents, reader):
        patch.around(module, "build_steps")(build_steps)
