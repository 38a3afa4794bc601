"""Decide whether a new snapshot may take the place of an older file.

Sizes and key counts say nothing, because deletions and compactions lower them. But a store's
revision never falls, and its history keeps each write until a compaction discards it. A restore or
a forced cluster raises the revision and compacts, whatever its data. Its snapshots pass if they
have a key from before the old file, and it has not skipped the revision of that file's last write.

The comparison usually reads only a few pages of each file. The trade-off: another store can pass
once it has been compacted beyond the old file's revision.
"""

import struct
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Final

from google.protobuf.message import DecodeError

from kvstore.pb.kv_pb2 import KeyValue
from kvstore.server.bbolt.errors import BoltDamaged
from kvstore.server.bbolt.reader import Bucket, Database
from kvstore.server.mvcc.bump import FIXED_BUMP
from kvstore.server.mvcc.skipped import decode_skipped
from kvstore.server.snapshot import schema
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.file import open_snapshot
from kvstore.server.snapshot.status import status
from kvstore.text.words import count

_ABOVE_ALL_REVISIONS: Final = b"\xff"
_AUTH_REVISION: Final = (b"auth", b"authRevision")


def loss_by_replacing(old_path: str, new_path: str) -> str:
    """Return what the old file has and the new one lacks, or "" if the new one continues it.

    An old file that is not a readable snapshot has nothing to lose.

    Raises:
        SnapshotError, OSError: the new file cannot be read.
    """
    with ExitStack() as files:
        try:
            old = _Progress(files.enter_context(open_snapshot(old_path, check_digest=False)))
        except SnapshotError, BoltDamaged, FileNotFoundError, PermissionError:
            return ""
        try:
            new = _Progress(files.enter_context(open_snapshot(new_path, check_digest=False)))
            return _loss(old, new)
        except (BoltDamaged, DecodeError) as error:
            raise SnapshotError(f"the new snapshot is damaged: {error}") from error


def loss_by_pruning(old_path: str, new_path: str) -> str:
    """Like `loss_by_replacing`, but also report a store that was emptied. Reads both files in full.

    Clients may write again at once, so emptied means that none of the old keys has survived. Keys
    with a lease do not count, because they are meant to vanish.

    Raises:
        SnapshotError, OSError: one of the files is damaged or cannot be read.
    """
    with open_snapshot(old_path) as old, open_snapshot(new_path, check_digest=False) as new:
        keys = _Progress(old).lasting_keys()
        if keys and keys.items().isdisjoint(_Progress(new).lasting_keys().items()):
            return (
                f"the next backup has none of its keys ({len(keys):,} without a lease). If that is"
                " normal, as for a queue, add one permanent key to the store"
            )
    return loss_by_replacing(old_path, new_path)


def skipped_revisions(meta: Bucket) -> list[range]:
    """Return the revisions that a snapshot's store has skipped. Raises SnapshotError."""
    key, value, _ = meta.last_up_to(schema.SKIPPED) or (b"", b"", 0)
    try:
        return decode_skipped(value) if key == schema.SKIPPED else []
    except struct.error as error:
        raise SnapshotError(f"bucket 'meta', {key.decode()}: {error}") from error


class _Progress:
    """How far the store in a snapshot had got. Raises BoltDamaged."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._buckets = dict(database.buckets())
        self.last_write = self.row_up_to(schema.KEY, _ABOVE_ALL_REVISIONS)
        self.compacted = schema.main_of(self._value(schema.META, schema.SCHEDULED_COMPACT))
        self.revision = max(schema.main_of(self.last_write[0]), self.compacted, 1)
        meta = self._buckets.get(schema.META)
        self.skipped = skipped_revisions(meta) if meta else []
        self.auth_revision = int.from_bytes(self._value(*_AUTH_REVISION))

    def row_up_to(self, bucket: bytes, key: bytes) -> tuple[bytes, bytes]:
        """Return a bucket's last row whose key is at most `key`; empty if there is none."""
        found = self._buckets[bucket].last_up_to(key) if bucket in self._buckets else None
        return found[:2] if found else (b"", b"")

    def last_revision_written(self) -> int:
        """Return the revision of the last put or deletion in the file; 0 if there is none."""
        key, value = self.last_write
        while key and not value:  # the row only marks a compaction
            key, value = self.row_up_to(schema.KEY, key[:-1])
        return schema.main_of(key)

    def writes(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows of puts and deletions, oldest first."""
        rows = self._buckets[schema.KEY].items() if schema.KEY in self._buckets else ()
        return ((key, value) for key, value in rows if value and isinstance(value, bytes))

    def count_keys(self) -> int:
        """Return the number of live keys. A file that cannot be restored has none to lose."""
        try:
            return status(self._database).total_key
        except SnapshotError:
            return 0

    def lasting_keys(self) -> dict[bytes, int]:
        """Return the create revision of each live key that has no lease."""
        keys = {}
        for _, value in self.writes():
            written = KeyValue.FromString(value)
            if written.create_revision and not written.lease:  # a deletion has only the key
                keys[written.key] = written.create_revision
            else:
                keys.pop(written.key, None)
        return keys

    def has_key_from(self, revision: int) -> bool:
        """Return whether a key was created at or before a revision."""
        created = (KeyValue.FromString(value).create_revision for _, value in self.writes())
        return any(0 < each <= revision for each in created)

    def _value(self, bucket: bytes, key: bytes) -> bytes:
        found, value = self.row_up_to(bucket, key)
        return value if found == key else b""


def _loss(old: _Progress, new: _Progress) -> str:
    if new.revision < old.revision:
        return f"it has revision {old.revision}, and the member only {new.revision}"
    key, value = old.last_write
    written_at = schema.main_of(key)
    # A row without a value only marks a compaction.
    if value and written_at > new.compacted and new.row_up_to(schema.KEY, key) != old.last_write:
        return f"its write at revision {written_at} is not in the member's history"
    if new.compacted >= written_at and (loss := _loss_behind_compaction(old, new)):
        return loss
    # Users and roles have a revision of their own, which is 1 before their first change.
    if new.revision == old.revision and max(new.auth_revision, 1) < old.auth_revision:
        return "it has later changes of users or roles than the member"
    return ""


def _loss_behind_compaction(old: _Progress, new: _Progress) -> str:
    """Judge a store that has compacted away the old file's last write, as each recovery does."""
    written_at = old.last_revision_written()
    if any(written_at in each for each in new.skipped):
        return f"the member was recovered from data that lacks its write at revision {written_at}"
    first_key, first_value = next(new.writes(), (b"", b""))
    old_key, old_value = old.row_up_to(schema.KEY, first_key)
    if old_value and old_key == first_key and old_value != first_value:
        return f"its write at revision {schema.main_of(old_key)} is not in the member's history"
    # Ordinary use can replace all keys too, but not with so many writes between two backups.
    is_recovered = new.compacted - old.revision >= FIXED_BUMP
    has_none = not first_value or (is_recovered and not new.has_key_from(old.revision))
    if has_none and (keys := old.count_keys()):
        return f"it has {count(keys, 'key')}, and the member has none from that time"
    return ""
