"""Models the loss of directory entries that changed since the directory's last fsync.

POSIX does not make a file's name durable when the file is synced. ext4 does, so a power cut on ext4
cannot reveal a missing directory fsync. Each durable entry is kept as a hard link in a sibling
folder, so that a crash can undo a rename or an unlink.

The trade-off: every entry is lost or kept by itself, as POSIX allows, where a journal would keep
them in order.
"""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from random import Random

from kvstore.system import files


class Names:
    """Tracks which entries of a directory are durable. The directory need not exist yet."""

    def __init__(self, folder: Path, random: Random) -> None:
        self._folder = folder
        self._durable_links = folder.with_name(f"{folder.name}.names")
        self._durable_links.mkdir(parents=True)
        self._random = random

    @contextlib.contextmanager
    def watched(self) -> Iterator[None]:
        """Record each fsync of the directory while the context is open."""
        sync = files.sync_file

        def sync_and_record(fd: int) -> None:
            sync(fd)
            if os.path.samestat(os.fstat(fd), os.stat(self._folder)):
                self._mark_durable()

        files.sync_file = sync_and_record
        try:
            yield
        finally:
            files.sync_file = sync

    def _mark_durable(self) -> None:
        """Record the directory's current entries as durable."""
        current = _inodes(self._folder)
        durable = _inodes(self._durable_links)
        for name in durable:
            if current.get(name) != durable[name]:
                os.unlink(self._durable_links / name)
        for name in current:
            if current[name] != durable.get(name):
                os.link(self._folder / name, self._durable_links / name)

    def crash(self) -> int:
        """Revert a random subset of the unsynced entries, and return their number."""
        current = _inodes(self._folder)
        durable = _inodes(self._durable_links)
        changed = sorted(
            n for n in current.keys() | durable.keys() if current.get(n) != durable.get(n)
        )
        lost = [name for name in changed if self._random.random() < 0.5]
        for name in lost:
            if name in current:
                os.unlink(self._folder / name)
            if name in durable:
                os.link(self._durable_links / name, self._folder / name)
        self._mark_durable()
        return len(lost)


def _inodes(folder: Path) -> dict[str, int]:
    return {entry.name: entry.inode() for entry in os.scandir(folder)}
