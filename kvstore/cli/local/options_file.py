"""The file in a data directory that records the options with which its cluster was made.

The data contains the members' peer URLs, so with other options the members would wait for each
other forever. The file is also the directory's lock, so it may exist while it is still empty.
"""

import json
import os
import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from kvstore.cli.local.errors import LocalError, Locked
from kvstore.system.files import sync_if_supported
from kvstore.system.posix import fcntl

OPTIONS_FILE: Final = "local.json"
COMMITTED_SWAP: Final = "rebuilt-"
"""The prefix of a directory whose content is to replace the members' (`swap`)."""


def as_flags(options: Mapping[str, object]) -> str:
    words = []
    for name, value in options.items():
        words += [f"--{name.replace('_', '-')}", *(() if value is True else [str(value)])]
    return shlex.join(words)


def stored_flags(data_dir: Path) -> str:
    """Return the flags that resume a directory's cluster; "" if they are unknown."""
    with suppress(LocalError, OSError):
        if (stored := read_options(data_dir)) and "ephemeral" not in stored:
            return as_flags({**stored, "data_dir": data_dir})
    return ""


def read_options(data_dir: Path) -> dict[str, Any]:
    """Return the stored options, or none if they are lost. Raises LocalError, OSError."""
    of_killed_restore = data_dir.glob(f"{COMMITTED_SWAP}*/{OPTIONS_FILE}")
    path = max(of_killed_restore, default=data_dir / OPTIONS_FILE)
    if not path.exists() or not path.stat().st_size:
        return {}
    try:
        stored = json.loads(path.read_text())
    except ValueError as error:
        raise LocalError(
            f"--data-dir {data_dir}: {path} is damaged ({error}). If kvstore local wrote it, remove"
            " it, and start with the same --size, --base-port and --tls as before"
        ) from error
    has_numbers = isinstance(stored, dict) and all(
        isinstance(stored.get(name), int) for name in ("size", "base_port")
    )
    if not has_numbers:
        raise LocalError(f"{path} was not written by kvstore local: use another --data-dir")
    return dict(stored)


def write_options(data_dir: Path, options: Mapping[str, object]) -> None:
    """Write in place, because a new file would not carry the lock."""
    with (data_dir / OPTIONS_FILE).open("w") as file:
        file.write(json.dumps(options) + "\n")
        file.flush()
        sync_if_supported(file.fileno())


def require_same_options(data_dir: Path, wanted: Mapping[str, object]) -> None:
    """Raise LocalError if a directory holds a cluster that was made with other options."""
    if (stored := read_options(data_dir)) and stored != wanted:
        options = as_flags(stored) + ("" if "tls" in stored else " without --tls")
        raise LocalError(
            f"--data-dir {data_dir} holds a cluster made with {options}: use the same options, "
            "use another --data-dir, or move the keys with a snapshot and --restore"
        )


@contextmanager
def locked(data_dir: Path) -> Iterator[os.stat_result]:
    """Create a directory, and lock it against other runs. Raises LocalError, OSError.

    Yields the status of the locked file. Checking ports would miss a run whose members are down.
    """
    if data_dir.exists() and not data_dir.is_dir():
        raise LocalError(f"--data-dir {data_dir} is not a directory")
    data_dir.mkdir(parents=True, exist_ok=True)
    with (data_dir / OPTIONS_FILE).open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Locked(
                f"another kvstore local is using {data_dir}: stop it, or use another --data-dir"
            ) from None
        yield os.fstat(file.fileno())


def is_locked(data_dir: Path) -> bool:
    """Return whether a run has a directory. A start at the same moment has to try again."""
    with suppress(OSError), (data_dir / OPTIONS_FILE).open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
