"""Fuzz targets for files: the WAL, the backend's pages, and etcd's snapshots.

Checksums would reject nearly every mutated input at once. So they are recomputed for the WAL's
frames and for a snapshot's meta pages.
"""

import io
import tempfile
from functools import cache
from pathlib import Path
from typing import Final

from kvstore.pb.lease_pb2 import Lease
from kvstore.pb.rpc_pb2 import NOSPACE, AlarmMember
from kvstore.server.bbolt.errors import BoltDamaged
from kvstore.server.bbolt.layout import META_BYTES, MIN_PAGE_BYTES, PAGE, fnv1a
from kvstore.server.bbolt.reader import Database
from kvstore.server.bbolt.writer import BoltWriter
from kvstore.server.lease.encoding import encode_id
from kvstore.server.mvcc.keyvalue import encode_key_value, mod_revision_field
from kvstore.server.snapshot import schema
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.load import load
from kvstore.server.snapshot.status import status
from kvstore.server.storage.backend.contract import LEASES, REVISIONS, TABLES
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.storage.backend.pages import check_pages
from kvstore.server.storage.backend.readonly import LmdbFile
from kvstore.server.storage.errors import BackendError, CodecError, WalCorrupt, WrongFormat
from kvstore.server.storage.wal.frame import BATCH, SEGMENT, build_frame
from kvstore.server.storage.wal.record import (
    Batch,
    SegmentHeader,
    decode_batches,
    decode_segment,
    encode_batches,
    encode_segment,
)
from kvstore.server.storage.wal.replay import HEADER_SALT, replay, segment_name
from raft import EntryTerm, HardState
from tests.fuzz.attempt import Target
from tests.fuzz.inputs import damaged, file_of, joined, pieces, unchanged
from tests.fuzz.peers import ENTRIES, META

_SEGMENT_BYTES: Final = 8192
_HEADER: Final = SegmentHeader(
    1, _SEGMENT_BYTES, 99, 0, EntryTerm(0), HardState(), META.conf_state, b"member"
)
_PATH: Final = segment_name(1, 1)
_PAGE_BYTES: Final = 4096
"""LMDB's page size on most machines."""


def _segment(contents: list[bytes]) -> bytes:
    """Build a WAL segment with one valid frame for each item of `contents`."""
    parts, crc = build_frame(SEGMENT, encode_segment(_HEADER), 1, 0, HEADER_SALT)
    written = [*parts]
    for number, content in enumerate(contents, start=2):
        parts, crc = build_frame(BATCH, content, number, crc, _HEADER.salt)
        written += parts
    return b"".join(written).ljust(_SEGMENT_BYTES, b"\0")[:_SEGMENT_BYTES]


def _log(data: bytes) -> None:
    """Replay a log whose frames have valid checksums but arbitrary contents."""
    replay([(_PATH, _segment(pieces(data)))]).recovered()


def _batches() -> list[bytes]:
    batches = (
        Batch(HardState(3, 1, 0), 1, ENTRIES[:2]),
        Batch(HardState(4, 1, 2), 3, ENTRIES[2:]),
        Batch(None, 0, (), None, META),
    )
    return [b"".join(encode_batches([batch])) for batch in batches]


def _torn_log(data: bytes) -> None:
    """Replay a valid WAL after overwriting the bytes that the input selects."""
    replay([(_PATH, damaged(_segment(_batches()), data))]).recovered()


@cache
def _backend() -> bytes:
    """Return a small backend file that has overflow pages and free pages."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "db")
        backend = LmdbBackend(path)
        for commit in range(3):
            for number in range(20):
                backend.put(REVISIONS, b"%d %d" % (commit, number), b"v" * 200)
            backend.put(LEASES, b"lease", b"v" * 5000)
            backend.commit()
        backend.close()
        return path.read_bytes()


def _check_pages(data: bytes) -> None:
    """Check a damaged backend file. If it passes, LMDB must be able to read it all."""
    with file_of(damaged(_backend(), data)) as path:
        check_pages(path)
        file = LmdbFile(path)
        try:
            for table in TABLES:
                for _ in file.scan(table, b"", None):
                    pass
        finally:
            file.close()


@cache
def _database() -> bytes:
    """Return a small etcd snapshot that has branch pages."""
    revisions = [
        (
            schema.etcd_revision(number),
            encode_key_value(b"k%d" % number, number, mod_revision_field(number), 1, b"v" * 40, 0),
        )
        for number in range(2, 60)
    ]
    file = io.BytesIO()
    writer = BoltWriter(file, MIN_PAGE_BYTES)
    alarm = AlarmMember(memberID=9, alarm=NOSPACE)
    writer.bucket(schema.ALARM, [(alarm.SerializeToString(), b"")])
    writer.bucket(schema.AUTH_BUCKETS[0], [(b"authEnabled", b"\0"), (b"authRevision", bytes(8))])
    writer.bucket(schema.KEY, revisions)
    writer.bucket(schema.LEASE, [(encode_id(7), Lease(ID=7, TTL=60).SerializeToString())])
    writer.bucket(schema.META, [(schema.FINISHED_COMPACT, schema.etcd_revision(3))])
    writer.finish()
    return file.getvalue()


def _with_checksums(content: bytes) -> bytes:
    """Return a database with right checksums on both meta pages."""
    changed = bytearray(content)
    for page in (0, MIN_PAGE_BYTES):
        start = page + PAGE.size
        end = page + PAGE.size + META_BYTES - 8
        changed[end : end + 8] = fnv1a(content[start:end]).to_bytes(8, "little")
    return bytes(changed)


def _snapshot(data: bytes) -> None:
    """Load a damaged snapshot of etcd, and summarise it."""
    database = Database(_with_checksums(damaged(_database(), data)))
    load(database, MemoryBackend())
    status(database)


TARGETS: Final = (
    Target("log", _log, lambda: [joined(_batches()), joined(_batches()[::2])], (WalCorrupt,)),
    Target(
        "log-damage",
        _torn_log,
        lambda: [unchanged(_segment(_batches())[:512], 64, 64)],
        (WalCorrupt, WrongFormat),
    ),
    Target("log-batches", decode_batches, _batches, (CodecError,)),
    Target(
        "log-segment", decode_segment, lambda: [encode_segment(_HEADER)], (CodecError, WrongFormat)
    ),
    Target(
        "backend-pages",
        _check_pages,
        lambda: [
            unchanged(_backend()[: 2 * _PAGE_BYTES], _PAGE_BYTES, 152),  # the meta pages
            unchanged(_backend(), _PAGE_BYTES, 24),
        ],
        (BackendError,),
    ),
    Target(
        "etcd-snapshot",
        _snapshot,
        lambda: [unchanged(_database(), MIN_PAGE_BYTES, 80)],
        (SnapshotError, BoltDamaged),
    ),
)
