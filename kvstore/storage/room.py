"""Disk and address space: how much may be taken without endangering the member.

A log that cannot be written ends the process. Copies, images and received snapshots can wait, so
they must leave some space.
"""

from __future__ import annotations

import mmap
import os

from kvstore.storage.wal.log import SEGMENT_BYTES

COMMITS_BYTES = 16 << 20
"""Space for some commits. With less, old commits are not kept for readers, as the file would
grow."""
SPARE_BYTES = SEGMENT_BYTES + COMMITS_BYTES
"""Space that must stay free, for the log's next segment (allocated as a whole) and some commits."""


def free_bytes(directory: str | os.PathLike[str]) -> int:
    """Return how many bytes can still be written to a directory's disk."""
    disk = os.statvfs(directory)
    return disk.f_bavail * disk.f_frsize


def require_room(directory: str | os.PathLike[str], need: int) -> None:
    """Raise OSError unless `need` bytes fit on a directory's disk and leave `SPARE_BYTES` free."""
    free = free_bytes(directory)
    if free < need + SPARE_BYTES:
        raise OSError(
            f"no space left on device: {free} bytes are free, {need + SPARE_BYTES} needed"
        )


def fitting_map(wanted: int, least: int) -> int:
    """Return the size for a database's map: `wanted`, or down to `least` if addresses are scarce.

    It must fit three times: for the file, for a snapshot or packed copy that replaces the file, and
    for the rest of the process.
    """
    while wanted > least:
        try:
            mmap.mmap(-1, 3 * wanted, flags=mmap.MAP_PRIVATE, prot=0).close()
        except OSError:
            wanted = wanted * 7 // 8
        else:
            break
    size = max(wanted, least)
    return size + -size % mmap.PAGESIZE
