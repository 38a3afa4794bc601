"""Decide whether a new snapshot may take the place of an older file.

Sizes and key counts say nothing, because deletions and compactions lower them. But a store's
revision never falls, and its history keeps each write until a compaction discards it. A restore or
a forced cluster raises the revision and compacts, so its snapshots pass too.

The comparison reads only a few pages of each file. The trade-off: another store passes once it has
been compacted beyond the old file's revision.
"""

from contextlib import ExitStack
from typing import Final

from kvstore.server.bbolt.errors import BoltDamaged
from kvstore.server.bbolt.reader import Database
from kvstore.server.snapshot import schema
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.file import open_snapshot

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
        except BoltDamaged as error:
            raise SnapshotError(f"the new snapshot is damaged: {error}") from error


class _Progress:
    """How far the store in a snapshot had got. Raises BoltDamaged."""

    def __init__(self, database: Database) -> None:
        self._buckets = dict(database.buckets())
        self.last_write = self.row_up_to(schema.KEY, _ABOVE_ALL_REVISIONS)
        self.compacted = schema.main_of(self._value(schema.META, schema.SCHEDULED_COMPACT))
        self.revision = max(schema.main_of(self.last_write[0]), self.compacted, 1)
        self.auth_revision = int.from_bytes(self._value(*_AUTH_REVISION))

    def row_up_to(self, bucket: bytes, key: bytes) -> tuple[bytes, bytes]:
        """Return a bucket's last row whose key is at most `key`; empty if there is none."""
        found = self._buckets[bucket].last_up_to(key) if bucket in self._buckets else None
        return found[:2] if found else (b"", b"")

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
    # Users and roles have a revision of their own, which is 1 before their first change.
    if new.revision == old.revision and max(new.auth_revision, 1) < old.auth_revision:
        return "it has later changes of users or roles than the member"
    return ""
