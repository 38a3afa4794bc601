"""File-system calls that make a file or a directory entry survive a power cut.

Only calls that the log and the snapshot files share belong here. Each function raises `OSError`,
and the caller says what it was doing. Where the system allows it, data syncs omit access times
(`fdatasync`). Where `fsync` alone does not flush the drive's cache (macOS), they request that too.
"""

from __future__ import annotations

import errno
import os
import sys
from contextlib import suppress

if sys.platform == "darwin":  # pragma: no cover
    import fcntl

    def sync_data(fd: int) -> None:
        """Make the file's data durable. On macOS, fsync stops at the drive's cache."""
        fcntl.fcntl(fd, fcntl.F_FULLFSYNC)

    def preallocate(fd: int, size: int) -> None:
        """Make the file `size` bytes of zeros; macOS has no posix_fallocate."""
        os.ftruncate(fd, size)

else:

    def sync_data(fd: int) -> None:
        """Make the file's data durable, and its size if that has changed."""
        os.fdatasync(fd)

    def preallocate(fd: int, size: int) -> None:
        """Make the file `size` bytes of zeros whose blocks are reserved on the disk."""
        try:
            os.posix_fallocate(fd, 0, size)
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            os.ftruncate(fd, size)  # unlike glibc, musl does not emulate the call


def write_all(fd: int, data: bytes, offset: int) -> None:
    """Write at an offset. A short write is continued, which completes it or reveals the error."""
    while data:
        written = os.pwrite(fd, data, offset)
        if not written:
            raise OSError(errno.EIO, "nothing was written")
        data, offset = data[written:], offset + written


def sync_directory(path: str) -> None:
    """Make created, renamed and removed entries of a directory durable."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def make_directory(path: str) -> None:
    """Create a directory (mode 0700) with its parents, durably; an existing one is fine."""
    if os.path.isdir(path):
        return
    parent = os.path.dirname(os.path.abspath(path))
    make_directory(parent)
    os.makedirs(path, 0o700, exist_ok=True)  # members may create a shared parent at the same time
    with suppress(PermissionError):  # a parent may be writable without being readable
        sync_directory(parent)


def replace_durably(source: str, target: str) -> None:
    """Rename within one directory, atomically replacing `target`, and make the rename durable."""
    os.replace(source, target)
    sync_directory(os.path.dirname(target) or ".")
