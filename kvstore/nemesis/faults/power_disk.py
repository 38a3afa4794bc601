"""A disk whose power can be cut: ext4 in an image file, shut down by ioctl while in use.

``EXT4_IOC_SHUTDOWN`` without a journal flush makes every later write fail and discards whatever had
not reached the disk: dirty pages, also of memory maps, and journal transactions. After remounting,
the files are as a power cut leaves them. It cannot show a drive that lies about its own cache.
Needs root and loop devices; `missing` reports what is not there.

The image takes its space from a small tmpfs. Once `starve` has filled that up, blocks that were
never written before cannot be allocated: a write still reaches the page cache, but its sync fails
and the data are lost, as on a failing drive.
"""

import contextlib
import os
import shutil
import struct
import subprocess
from pathlib import Path
from typing import Final

from kvstore.cluster.processes.watchdog import WATCHDOG
from kvstore.system import needs_linux
from kvstore.system.posix import fcntl

SIZE_BYTES: Final = 256 * 1024 * 1024
"""Size of the sparse image file."""
CAPACITY_BYTES: Final = 128 * 1024 * 1024
"""Memory that the image may take."""

_EXT4_IOC_SHUTDOWN: Final = 0x8004587D
_NO_LOG_FLUSH: Final = 2


class DiskError(Exception):
    """A set-up command failed. The text has the command and its error output."""


def missing() -> str:
    """Return why power cannot be cut on this machine, "" if it can."""
    if why := needs_linux("mounting a disk"):
        return why
    if os.geteuid() != 0:
        return "mounting a disk needs root"
    for program in ("mkfs.ext4", "mount", "umount", "losetup"):
        if shutil.which(program) is None:
            return f"there is no {program}"
    losetup = subprocess.run(["losetup", "-f"], capture_output=True, text=True, check=False)
    if losetup.returncode or not Path(losetup.stdout.strip()).exists():
        return "there is no free loop device"
    return ""


def _run(*command: str) -> str:
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    if process.returncode:
        raise DiskError(f"{' '.join(command)}: {process.stderr.strip() or process.returncode}")
    return process.stdout.strip()


def _unmounting(folder: Path) -> tuple[str, ...]:
    """Return the command that unmounts a folder as soon as its last file is closed."""
    return "umount", "--lazy", str(folder.absolute())


def _detaching(image: Path) -> tuple[str, ...]:
    """Return the command that frees the loop devices of an image."""
    script = 'losetup --associated "$0" --noheadings --output NAME | xargs -r losetup --detach'
    return "sh", "-c", script, str(image.absolute())


class Disk:
    """ext4 in an image file, mounted on a folder."""

    def __init__(self, folder: Path, image: Path, size_bytes: int = SIZE_BYTES) -> None:
        """Create the image, which takes space only as it is used, and mount it. Raises DiskError.

        Args:
            folder: where it is mounted; created here.
        """
        self.folder = folder
        self._image = image
        self.mounted = False
        folder.mkdir(parents=True)
        with image.open("wb") as file:
            file.truncate(size_bytes)
        _run("mkfs.ext4", "-q", "-F", str(image))
        self.mount()

    def mount(self) -> None:
        """Mount the image. ext4 replays its journal.

        Each time on a loop device of its own: a run in another mount namespace may have copied the
        last mount, and `mount -o loop` would find that file system again, still shut down.
        """
        WATCHDOG.add(_detaching(self._image))
        WATCHDOG.add(_unmounting(self.folder))
        device = _run("losetup", "--find", "--show", str(self._image))
        try:
            _run("mount", device, str(self.folder))
        finally:
            _run("losetup", "--detach", device)  # takes effect when nobody has it mounted any more
        self.mounted = True

    def unmount(self) -> None:
        if self.mounted:
            _run("umount", str(self.folder))
            self._note_unmounted()

    def _note_unmounted(self) -> None:
        self.mounted = False
        WATCHDOG.discard(_unmounting(self.folder))
        WATCHDOG.discard(_detaching(self._image))

    def remove(self) -> None:
        try:
            self.unmount()
        except DiskError:  # it is still in use
            _run(*_unmounting(self.folder))
            self._note_unmounted()
        finally:
            self._image.unlink(missing_ok=True)


class PowerDisk(Disk):
    """A disk that can lose power (`cut`), or fail its fsyncs (`starve`)."""

    def __init__(
        self,
        directory: Path,
        name: str,
        capacity_bytes: int = CAPACITY_BYTES,
        size_bytes: int = SIZE_BYTES,
    ) -> None:
        """Create the image and mount it. Raises DiskError.

        Args:
            capacity_bytes: memory the image may take in total. Blocks are never given back, and
                writes fail once it is used up.
        """
        self._tmpfs = directory / f"{name}.room"
        self._filler = self._tmpfs / "filler"
        self._tmpfs.mkdir(parents=True)
        WATCHDOG.add(_unmounting(self._tmpfs))
        _run("mount", "-t", "tmpfs", "-o", f"size={capacity_bytes}", "none", str(self._tmpfs))
        try:
            super().__init__(directory / name, self._tmpfs / "image", size_bytes)
        except BaseException:
            self._unmount_tmpfs()
            raise

    def starve(self) -> None:
        """Fill the backing tmpfs, so that any fsync that needs new blocks fails until `restore`."""
        zeros = bytes(1024 * 1024)
        with self._filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
            while file.write(zeros):
                pass

    def cut(self) -> None:
        """Cut the power: everything unsynced is lost, and every later write fails."""
        descriptor = os.open(self.folder, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, struct.pack("I", _NO_LOG_FLUSH))
        finally:
            os.close(descriptor)

    def restore(self) -> None:
        """Unmount and mount again. All processes with open files must have ended."""
        self.unmount()
        self._filler.unlink(missing_ok=True)
        self.mount()

    def remove(self) -> None:
        try:
            super().remove()
        finally:
            self._unmount_tmpfs()

    def _unmount_tmpfs(self) -> None:
        _run(*_unmounting(self._tmpfs))
        WATCHDOG.discard(_unmounting(self._tmpfs))
