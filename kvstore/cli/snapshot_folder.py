"""A directory of dated backups, from which ``snapshot save --keep`` deletes the oldest.

Names and times prove nothing: people copy files, and clocks go back. So each cluster has a list of
the files that were written for it, in order and with their digests, and only those are deleted.

A backup is listed before it gets its name, and older ones are deleted only once that name is
durable. A kill can therefore leave only a draft, surplus backups, or entries without a file. The
next run clears all three.
"""

import json
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from itertools import count
from pathlib import Path
from typing import BinaryIO, Final

from kvstore.server.snapshot.comparison import loss_by_pruning
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.file import DIGEST_BYTES, open_snapshot
from kvstore.server.snapshot.status import status
from kvstore.system import needs_posix
from kvstore.system.files import atomic_write, sync_directory, sync_file
from kvstore.system.posix import fcntl

RECORDS: Final = ".kvstore-backups"
"""The subdirectory for the lists, the lock and the draft."""


@dataclass(slots=True)
class _Backup:
    name: str
    number: int
    digest: str
    keys: int
    kept_because: str = ""
    """The loss that the next backup shows. Later compactions would hide it, so it is recorded."""


class BackupFolder:
    """Adds one backup: write it in `draft`, and there call `check_draft` and `add`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._records = path / RECORDS
        self._draft = self._records / "draft"

    @contextmanager
    def draft(self) -> Iterator[BinaryIO]:
        """Wait for other runs to end, and yield an empty file. Raises SnapshotError."""
        if why := needs_posix("--keep"):
            raise SnapshotError(why)
        if not self._path.is_dir():  # creating it would hide a disk that is not mounted
            raise SnapshotError(f"--keep needs an existing directory, and {self._path} is not one")
        try:
            self._records.mkdir(exist_ok=True)
            with open(self._records / "lock", "ab") as lock:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    sys.stderr.write(f"Waiting for another run that saves into {self._path}\n")
                    fcntl.flock(lock, fcntl.LOCK_EX)
                self._draft.unlink(missing_ok=True)
                try:
                    with open(self._draft, "xb", opener=_private) as self._file:
                        yield self._file
                finally:
                    self._draft.unlink(missing_ok=True)
        except OSError as error:
            advice = ". If another user has saved there, take the directory back with chown -R"
            why = f"{error}{advice if isinstance(error, PermissionError) else ''}"
            raise SnapshotError(f"the backup into {self._path} failed: {why}") from error

    def check_draft(self) -> None:
        """Make the draft durable, and read it back in full. Raises SnapshotError."""
        self._file.flush()
        sync_file(self._file.fileno())
        with open_snapshot(str(self._draft), digest_needed=True) as database:
            self._keys = status(database).total_key

    def add(self, cluster_id: int, keep: int, now_s: float) -> Path:
        """Name the checked draft, delete old backups, and return the new one's path."""
        listing = self._records / f"{cluster_id:016x}.json"
        backups = [each for each in _read(listing) if self._is_present(each)]
        for previous in reversed(backups):
            with suppress(SnapshotError):  # it is damaged, so compare with the one before
                loss = loss_by_pruning(str(self._path / previous.name), str(self._draft))
                previous.kept_because = previous.kept_because or loss
                break
        date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(now_s))
        for number in count(backups[-1].number + 1 if backups else 1):
            path = self._path / f"{cluster_id:016x}-{number:06}-{date}.db"
            if not os.path.lexists(path):
                break
        backups.append(_Backup(path.name, number, _digest_of(self._draft), self._keys))
        _write(listing, backups)
        self._draft.rename(path)
        sync_directory(self._path)
        # Forget the deleted files at once: a copy that someone brings back is theirs.
        _write(listing, self._prune(backups, keep))
        return path

    def _prune(self, backups: list[_Backup], keep: int) -> list[_Backup]:
        """Delete what is neither among the newest nor the last before a loss; return the rest."""
        last_with_keys = next((each for each in reversed(backups) if each.keys), None)
        kept = []
        for index, each in enumerate(backups):
            path = self._path / each.name
            is_old = index < len(backups) - keep
            if each.kept_because or (is_old and each is last_with_keys):
                _warn_of_kept(path, each.kept_because or "the later backups have no keys")
            elif is_old:
                path.unlink(missing_ok=True)
                continue
            kept.append(each)
        return kept

    def _is_present(self, backup: _Backup) -> bool:
        path = self._path / backup.name
        try:
            return path.is_file() and not path.is_symlink() and _digest_of(path) == backup.digest
        except PermissionError:  # one run with sudo must not end all later backups
            _warn_of_kept(path, "this user cannot read it")
            return False


def _warn_of_kept(path: Path, reason: str) -> None:
    advice = "Delete it once you no longer need it"
    sys.stderr.write(f"Warning: {path} was kept, because {reason}. {advice}\n")


def _private(name: str, flags: int) -> int:
    return os.open(name, flags, 0o600)


def _digest_of(path: Path) -> str:
    with path.open("rb") as file:
        file.seek(max(path.stat().st_size - DIGEST_BYTES, 0))
        return file.read().hex()


def _read(listing: Path) -> list[_Backup]:
    try:
        return [_Backup(**fields) for fields in json.loads(listing.read_bytes())]
    except FileNotFoundError:
        return []
    except (ValueError, TypeError) as error:
        raise SnapshotError(
            f"the list of backups in {listing} is damaged ({error}). Delete it to start a new one."
            " The existing backups then stay until you delete them"
        ) from error


def _write(listing: Path, backups: list[_Backup]) -> None:
    with atomic_write(listing, durable=True, draft=listing.with_suffix(".part")) as file:
        file.write(json.dumps([asdict(each) for each in backups], indent=1).encode())
