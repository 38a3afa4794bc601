"""Snapshot files: an etcd database, followed by its SHA-256 if it came over the network.

A file has a digest if its size is 32 more than a multiple of 512, because a database's size never
is. A file without a digest is a copy of a data directory's ``db``, etcd's or ours.
"""

import hashlib
import mmap
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import BinaryIO, Final, cast

from kvstore.server.bbolt.errors import BoltDamaged
from kvstore.server.bbolt.layout import MAGIC, PAGE
from kvstore.server.bbolt.reader import Database
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.progress import Progress, unreported
from kvstore.server.storage.backend.pages import is_lmdb

DIGEST_BYTES: Final = hashlib.sha256().digest_size
SECTOR_BYTES: Final = 512
STANDARD_STREAM: Final = "-"
_READ_BYTES: Final = 1 << 20
_CONTAINERS: Final = (
    (0, b"\x1f\x8b", "a gzip file", "gzip -dc"),
    (0, b"PK\x03\x04", "a zip file", "unzip -p"),
    (0, b"\x28\xb5\x2f\xfd", "a zstd file", "zstd -dc"),
    (0, b"\xfd7zXZ\x00", "an xz file", "xz -dc"),
    (0, b"BZh", "a bzip2 file", "bzip2 -dc"),
    (0, b"\x04\x22\x4d\x18", "an lz4 file", "lz4 -dc"),
    (257, b"ustar", "a tar archive", "tar -xf"),
)
"""(offset, signature, name, command that unpacks it) of formats in which backups are kept."""


def has_digest(size: int) -> bool:
    """Return whether a snapshot file ends with a digest, which its size shows."""
    return size % SECTOR_BYTES == DIGEST_BYTES


def is_etcd_database(path: str | os.PathLike[str]) -> bool:
    """Return whether a file exists and begins like a snapshot or a database of etcd."""
    try:
        with open(path, "rb") as file:
            return _begins_like_etcd(file.read(SECTOR_BYTES))
    except FileNotFoundError:
        return False


def is_own_database(path: str) -> bool:
    """Return whether a file begins like a member's database. Raises OSError."""
    with open(path, "rb") as file:
        return is_lmdb(file.read(SECTOR_BYTES))


def sha256_of(file: BinaryIO, size: int, progress: Progress = unreported) -> bytes:
    """Return the SHA-256 of the first `size` bytes of a file."""
    digest = hashlib.sha256()
    left = size
    file.seek(0)
    while left and (piece := file.read(min(left, _READ_BYTES))):
        digest.update(piece)
        left -= len(piece)
        progress("Checking", size - left, size)
    return digest.digest()


@contextmanager
def open_snapshot(
    path: str,
    *,
    digest_needed: bool = False,
    check_digest: bool = True,
    scratch: str | None = None,
    progress: Progress = unreported,
    on_missing_digest: Callable[[], object] = lambda: None,
) -> Iterator[Database]:
    """Open a snapshot for reading: a file, a pipe, or standard input if `path` is ``-``.

    Args:
        digest_needed: refuse a file without a digest.
        check_digest: refuse a file with a wrong digest, or whose size shows that it has lost one.
        scratch: where a pipe is stored and a database of ours is converted; by default the
            temporary directory.
        on_missing_digest: called after the caller has read a database that has no digest.

    Raises:
        SnapshotError: the file is refused or is not a database; the text names it.
        OSError: the file cannot be read.
    """
    with _as_file(path, scratch) as file, ExitStack() as cleanup:
        size = os.fstat(file.fileno()).st_size
        if not size:
            raise SnapshotError(f"{path}: the file is empty")
        start = file.read(SECTOR_BYTES)
        _refuse_container(path, start)
        if has_digest(size) and check_digest:
            expected = _digest_in(file, size)
            actual = sha256_of(file, size - DIGEST_BYTES, progress)
            if actual != expected:
                raise SnapshotError(
                    f"{path}: expected sha256 {expected.hex()}, got {actual.hex()}: the file is"
                    " damaged"
                )
        elif digest_needed:
            raise SnapshotError(
                f"{path}: snapshot missing hash but --skip-hash-check=false. The file is cut short"
                " or not a snapshot, unless it is a copy of a member's db file"
            )
        elif check_digest and size % SECTOR_BYTES and _begins_like_etcd(start):
            raise SnapshotError(
                f"{path}: snapshot missing hash. The file is cut short, or something follows its"
                " hash, so its content cannot be checked"
            )
        source = file
        if is_lmdb(start):
            # Imported late: it needs most of the server, which takes longer than a small snapshot.
            from kvstore.server.snapshot.own_database import exported

            source = cleanup.enter_context(exported(file.name, scratch, progress))
        with mmap.mmap(source.fileno(), 0, access=mmap.ACCESS_READ) as data:
            try:
                database = Database(data)
            except BoltDamaged as error:
                raise SnapshotError(f"{path}: {error}") from error
            yield database
        if not has_digest(size) and source is file:
            on_missing_digest()


def is_file(path: str) -> bool:
    """Return whether a snapshot's name is that of a regular file, which can be read twice."""
    return path != STANDARD_STREAM and os.path.isfile(path)


@contextmanager
def _as_file(path: str, scratch: str | None) -> Iterator[BinaryIO]:
    """Yield a regular file with the content of `path`. A database cannot be read in sequence."""
    is_input = path == STANDARD_STREAM
    with open(0 if is_input else path, "rb", closefd=not is_input) as source:
        if is_file(path):
            yield source
            return
        if source.isatty():
            raise SnapshotError(f"{path}: this is a terminal. Name a file, or pipe the snapshot in")
        with tempfile.NamedTemporaryFile(prefix="snapshot-", dir=scratch) as file:
            shutil.copyfileobj(source, file, _READ_BYTES)
            file.seek(0)
            yield cast(BinaryIO, file)


def _refuse_container(path: str, start: bytes) -> None:
    if _begins_like_etcd(start) or is_lmdb(start):
        return
    for offset, signature, name, command in _CONTAINERS:
        if start.startswith(signature, offset):
            raise SnapshotError(f"{path}: this is {name}. Unpack the snapshot with `{command}`")


def _begins_like_etcd(start: bytes) -> bool:
    return start.startswith(MAGIC.to_bytes(4, "little"), PAGE.size)


def _digest_in(file: BinaryIO, size: int) -> bytes:
    file.seek(size - DIGEST_BYTES)
    return file.read(DIGEST_BYTES)
