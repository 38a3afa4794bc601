"""Snapshot files: an etcd database, followed by its SHA-256 if it came over the network.

A file has a digest if its size is 32 more than a multiple of 512, because a database's size never
is. A file without a digest is a copy of a data directory's ``db``, etcd's or ours.
"""

from __future__ import annotations

import hashlib
import mmap
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import BinaryIO, Final

from kvstore.server.bbolt.errors import BoltDamaged
from kvstore.server.bbolt.layout import MAGIC, PAGE
from kvstore.server.bbolt.reader import Database
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.own_database import exported
from kvstore.server.snapshot.progress import Progress, unreported
from kvstore.server.storage.backend.pages import is_lmdb

DIGEST_BYTES: Final = hashlib.sha256().digest_size
SECTOR_BYTES: Final = 512
_READ_BYTES: Final = 1 << 20


def has_digest(size: int) -> bool:
    """Return whether a snapshot file ends with a digest, which its size shows."""
    return size % SECTOR_BYTES == DIGEST_BYTES


def is_etcd_database(path: str | os.PathLike[str]) -> bool:
    """Return whether a file exists and begins like a snapshot or a database of etcd."""
    try:
        with open(path, "rb") as file:
            return file.read(SECTOR_BYTES).startswith(MAGIC.to_bytes(4, "little"), PAGE.size)
    except FileNotFoundError:
        return False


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
) -> Iterator[Database]:
    """Open a snapshot file for reading.

    Args:
        digest_needed: refuse a file without a digest.
        check_digest: refuse a file with a wrong digest.
        scratch: where a database of ours is converted; by default the temporary directory.

    Raises:
        SnapshotError: the file is refused or is not a database; the text names it.
        OSError: the file cannot be read.
    """
    with open(path, "rb") as file, ExitStack() as cleanup:
        size = os.fstat(file.fileno()).st_size
        if not size:
            raise SnapshotError(f"{path}: the file is empty")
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
        file.seek(0)
        ours = is_lmdb(file.read(SECTOR_BYTES))
        source = cleanup.enter_context(exported(path, scratch, progress)) if ours else file
        with mmap.mmap(source.fileno(), 0, access=mmap.ACCESS_READ) as data:
            try:
                database = Database(data)
            except BoltDamaged as error:
                raise SnapshotError(f"{path}: {error}") from error
            yield database


def _digest_in(file: BinaryIO, size: int) -> bytes:
    file.seek(size - DIGEST_BYTES)
    return file.read(DIGEST_BYTES)
