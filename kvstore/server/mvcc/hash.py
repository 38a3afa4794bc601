"""Hashes of the store's contents, for comparing members (MNT-19..22).

`google-crc32c` (a C extension) computes the CRC-32C. A hash scans the whole table, so it runs in
slices and pins the revision it reads.

Members remove compacted revisions at their own pace, and their hashes must agree all the same. So a
hash at revision R, after a compaction at C, covers:

- every version above C, up to R;
- of the versions up to C, only those that are still live at R. No compaction has dropped them.

For example, take puts of `a` at 2 and 3, of `b` at 4 and of `a` at 5, and a compaction at 4. The
hash at 5 covers the versions 4 and 5. It skips 3, which is still stored but is not live at 5.

If a compaction at R would keep nothing, etcd skips nothing, and hashes whatever it has not removed
yet. We then hash the versions that are live at C, so that removal makes no difference.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

import google_crc32c

from kvstore.server.mvcc.compaction import META_SCHEDULED, NEVER, load_meta
from kvstore.server.mvcc.keyvalue import (
    TOMBSTONE_KEY_SIZE,
    decode_revision_key,
    key_of,
    key_span,
    revision_key,
)
from kvstore.server.mvcc.scan import scan_slice
from kvstore.server.mvcc.steps import SLICE_KEYS, Slice, Steps
from kvstore.server.storage.backend.contract import (
    ALARMS,
    AUTH,
    LEASES,
    MEMBERS,
    REVISIONS,
    Readable,
)

if TYPE_CHECKING:
    from kvstore.server.mvcc.store import Store

HASHED_TABLES = (REVISIONS, LEASES, MEMBERS, ALARMS, AUTH)
"""Tables that `hash_backend_steps` covers: all but META, which has the applied index (MNT-19)."""


_BUCKET = b"key"
"""The name of etcd's table, with which its hash begins."""


class HashKV(NamedTuple):
    """The response to HashKV. Members can compare hashes with equal `compact_revision` (MNT-21)."""

    hash: int
    compact_revision: int
    """-1 if never compacted."""
    hash_revision: int


def crc32c(crc: int, data: bytes) -> int:
    """Continue the CRC-32C `crc` with `data`. Start with 0."""
    return int(google_crc32c.extend(crc, data))


def hash_kv_steps(store: Store, revision: int) -> Steps[HashKV]:
    """Hash all revisions up to `revision`, in slices (MNT-20..22).

    `revision` 0 means the latest; below 0, no revision is hashed. The result does not depend on the
    progress of physical removal, nor on writes and compactions between slices. If there was a
    compaction at exactly `revision`, its remembered hash is returned (MNT-23).

    The hashed bytes are etcd's: the bucket name "key", then for each revision `main | "_" | sub`, a
    "t" for tombstones, and the stored KeyValue. For a tombstone that is only the key.

    Raises:
        EtcdError: FUTURE_REV, COMPACTED.
    """
    # Never look up 0: in etcd, a compaction at 0 would answer all later requests for the current
    # hash.
    cached = store.compaction_hashes.get(revision) if revision else None
    if cached is not None:
        return cached
    compact = store.compact_revision
    if revision < 0:
        # As in etcd, a negative revision lies before the first one, so nothing is hashed.
        return HashKV(crc32c(0, _BUCKET), compact, revision)
    up_to = store.read_revision(revision)
    return (yield from _hash_steps(store, compact, up_to, lambda: SLICE_KEYS))


def compaction_hash_steps(
    store: Store, previous: int, revision: int, limit: Callable[[], int]
) -> Steps[HashKV]:
    """Hash a compaction at `revision` after one at `previous`, in slices (MNT-23).

    Revisions that the compaction drops must stay until the hash is known. `limit` returns the
    number of revisions for the next slice.
    """
    # A compaction keeps the versions at exactly its revision, even tombstones (CMP-05).
    versions = store.backend.scan(
        REVISIONS, revision_key(revision, 0), revision_key(revision + 1, 0)
    )
    has_versions = next(versions, None) is not None
    return _hash_steps(store, previous, revision, limit, surely_nonempty=has_versions)


def _hash_steps(
    store: Store,
    compacted: int,
    up_to: int,
    limit: Callable[[], int],
    *,
    surely_nonempty: bool = False,
) -> Steps[HashKV]:
    """Compute the hash at R = `up_to`, after a compaction at C = `compacted`.

    Args:
        surely_nonempty: a compaction at R leaves a version, even if no key is live there.
    """
    with store.pinned(max(compacted, 0)):
        nonempty = surely_nonempty or (yield from _has_live_key(store, up_to))
        live_at = up_to if nonempty else compacted
        crc = crc32c(0, _BUCKET)
        cursor: bytes | None = revision_key(0, 0)
        end = revision_key(up_to + 1, 0)
        while cursor is not None:
            crc, cursor = _hash_slice(store, crc, cursor, end, limit(), compacted, live_at)
            if cursor is not None:
                yield
        return HashKV(crc, compacted, up_to)


def _hash_slice(
    store: Store, crc: int, cursor: bytes, end: bytes, limit: int, compacted: int, live_at: int
) -> tuple[int, bytes | None]:
    """Hash one slice. Return the new CRC, and the next cursor or None.

    A version up to `compacted` counts only if it is live at `live_at`. As a separate function, this
    frees the values before the hash pauses.
    """
    scanned, next_key = scan_slice(store.backend, REVISIONS, cursor, end, limit)
    store.scanned_revisions += len(scanned)
    first_uncompacted = revision_key(compacted + 1, 0)
    pieces: list[bytes] = []
    for stored, value in scanned:
        if stored < first_uncompacted and not _is_live(store, stored, value, live_at):
            continue
        if len(stored) == TOMBSTONE_KEY_SIZE:
            pieces += stored[:8], b"_", stored[8:], value[: key_span(value)[1]]
        else:
            pieces += stored[:8], b"_", stored[8:], value
    return crc32c(crc, b"".join(pieces)), next_key


def _has_live_key(store: Store, revision: int) -> Steps[bool]:
    cursor: bytes | None = b""
    while cursor is not None:
        count = store.index.count_at(cursor, None, revision)
        if count is not None:  # the index can tell without a scan
            return count > 0
        found, cursor = store.index.slice_at(cursor, None, revision, 1, SLICE_KEYS)
        if found:
            return True
        yield
    return False


def _is_live(store: Store, stored: bytes, value: bytes, revision: int) -> bool:
    """Return whether a read at `revision` sees this version of its key. It sees no tombstone."""
    record = store.index.records.get(key_of(value))
    return record is not None and record.live_at(revision) == decode_revision_key(stored)


def hash_backend_steps(tables: Readable) -> Steps[tuple[int, int]]:
    """Hash all tables but META, in slices. Return the hash and its revision (MNT-19).

    Only a test aid: the result depends on the progress of physical removal.

    Args:
        tables: must not change between slices and must hold whole entries, as a commit does.
    """
    crc = 0
    revision = 1
    budget = Slice()
    for table in HASHED_TABLES:
        crc = crc32c(crc, str(table).encode())
        key = b""
        for key, value in tables.scan(table, b"", None):
            crc = crc32c(crc32c(crc, key), value)
            if budget.fills(1, len(value)):
                yield
        if table == REVISIONS and key:
            revision = decode_revision_key(key)[0]
    return crc, max(revision, load_meta(tables, META_SCHEDULED, NEVER))
