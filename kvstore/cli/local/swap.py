"""Moves data directories to a backup directory, and puts restored ones in their place.

Restored directories are prepared in a scratch directory. Renaming that to ``rebuilt-*`` commits the
swap. If the process is then killed, the next run finishes the swap before it looks at anything.
"""

import os
import secrets
import shutil
import time
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from kvstore.cli.local import contents, record
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.member_data import SNAP, read_wal_header
from kvstore.cli.local.options_file import COMMITTED_SWAP, OPTIONS_FILE, read_options, write_options
from kvstore.cli.local.planning.facts import LastSeen
from kvstore.cli.local.rescue import rescued
from kvstore.cluster.processes.launch import Member
from kvstore.cluster.processes.scratch import scratch_directory
from kvstore.server.bootstrap import identity_file
from kvstore.server.identity.values import FORCED, ClusterIncarnation, Identity
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.system.files import sync_directory

_SCRATCH: Final = ".repairing-"
_BACKUP: Final = "backup-"
_STAMP_PATTERN: Final = f"{'[0-9]' * 8}-{'[0-9]' * 6}-{'[0-9a-f]' * 8}"


def new_backup(directory: Path) -> Path:
    """Return a path for a backup directory, which `move_aside` creates when it needs it."""
    return directory / f"{_BACKUP}{time.strftime('%Y%m%d-%H%M%S')}-{secrets.token_hex(4)}"


def backups(directory: Path) -> list[Path]:
    return sorted(directory.glob(f"{_BACKUP}{_STAMP_PATTERN}"))


def move_aside(paths: Iterable[Path], backup: Path) -> None:
    """Move paths into a backup directory. Empty directories are removed instead."""
    for path in paths:
        with suppress(OSError):
            path.rmdir()
        if os.path.lexists(path):
            target = new_backup(backup) if os.path.lexists(backup / path.name) else backup
            target.mkdir(0o700, exist_ok=True)
            path.rename(target / path.name)
            sync_directory(target)


def require_movable(paths: Iterable[Path]) -> None:
    """Raise LocalError if `move_aside` would fail."""
    for path in paths:
        is_directory = path.is_dir() and not path.is_symlink()
        for needed in (path.parent, path) if is_directory else (path.parent,):
            if not os.access(needed, os.W_OK):
                raise LocalError(f"{needed} is not writable")
        if os.path.ismount(path):
            raise LocalError(f"{path} cannot be moved aside, because it is a mount point")


def scratch_in(directory: Path) -> AbstractContextManager[Path]:
    return scratch_directory(_SCRATCH, directory)


def assign_identities(members: Sequence[Member], restored: Path, seen: LastSeen) -> None:
    """Give the directories in `restored` their cluster incarnation, and write its record.

    If the members drew it, they could serve before it is recorded, or defer to a dropped member.
    """
    headers = [read_wal_header(restored / member.name) for member in members]
    nonces = {header.member_id: identity_file.draw() for header in headers}
    founders = tuple(sorted(nonces.items()))
    incarnation = ClusterIncarnation(identity_file.draw(), False, FORCED, founders)
    for member, header in zip(members, headers, strict=True):
        first = DirectoryIncarnation(1, nonces[header.member_id])
        identity = Identity(header.directory, first, incarnation, FORCED, urls=(member.peer_url,))
        identity_file.save(restored / member.name / SNAP, identity)
    seen = replace(seen, incarnation=incarnation.id, committed=0, members=(), is_running=False)
    record.save(restored / record.FILE, seen)
    sync_directory(restored)


def commit(restored: Path, backup: Path) -> None:
    """Decide that the directories in `restored` replace the members'. `finish` carries that out."""
    restored.rename(backup.with_name(backup.name.replace(_BACKUP, COMMITTED_SWAP)))
    sync_directory(backup.parent)


def unfinished(directory: Path) -> list[Path]:
    return sorted(directory.glob(f"{COMMITTED_SWAP}{_STAMP_PATTERN}"))


def finish(directory: Path) -> Path | None:
    """Carry out a committed swap, if there is one, and return the path for its backup."""
    backup = None
    for restored in unfinished(directory):
        backup = restored.with_name(restored.name.replace(COMMITTED_SWAP, _BACKUP))
        for new in sorted(restored.glob("infra?")):
            move_aside([data_dir := directory / f"{new.name}.etcd"], backup)
            new.rename(data_dir)
        move_aside(rescued(directory), backup)
        if (restored / OPTIONS_FILE).exists():
            _change_layout(directory, read_options(restored), backup)
        for name in (record.FILE, contents.FILE):
            with suppress(FileNotFoundError):
                (restored / name).replace(directory / name)
        sync_directory(directory)
        shutil.rmtree(restored)
    return backup


def _change_layout(directory: Path, options: dict[str, Any], backup: Path) -> None:
    """Give a directory a restore's options. The backup gets the old ones, so that it starts."""
    move_aside(directory.glob(f"infra[!1-{options['size']}].etcd"), backup)
    if backup.exists() and not read_options(backup):
        shutil.copyfile(directory / OPTIONS_FILE, backup / OPTIONS_FILE)
    write_options(directory, options)


def remove_scratch(directory: Path) -> None:
    """Remove the scratch directories that a power cut has left. They hold only copies."""
    for path in directory.glob(f"{_SCRATCH}*"):
        shutil.rmtree(path, ignore_errors=True)
