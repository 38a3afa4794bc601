"""The data directory of a local cluster."""

from __future__ import annotations

import contextlib
import json
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from kvstore.cli.local_cluster.errors import LocalError
from kvstore.system.posix import fcntl
from kvstore.testing.launch.watchdog import WATCHDOG

OPTIONS_FILE: Final = "local.json"
"""File in the data directory that records the options it was made with."""
CERTS_DIR: Final = "certs"


def prepare_data_dir(data_dir: Path, size: int, base_port: int, *, tls: bool = False) -> None:
    """Create the directory, or check that it holds a cluster made with the same options.

    The data contains the members' peer URLs, so with other ones the members would wait for each
    other forever.

    Raises:
        LocalError: the directory cannot be written, or holds a different cluster.
    """
    path, settings = data_dir / OPTIONS_FILE, {"size": size, "base_port": base_port}
    if tls:
        settings["tls"] = True
    try:
        data_dir.mkdir(parents=True, exist_ok=True)
        if not path.exists():
            path.write_text(json.dumps(settings) + "\n")
            return
        stored = json.loads(path.read_text())
    except (OSError, ValueError) as error:
        raise LocalError(f"--data-dir {data_dir}: {error}") from error
    if not isinstance(stored, dict) or "size" not in stored:
        raise LocalError(f"{path} was not written by kvstore local: use another --data-dir")
    if stored != settings:
        options = " ".join(
            f"--{key.replace('_', '-')}" + ("" if value is True else f" {value}")
            for key, value in stored.items()
        )
        options += "" if "tls" in stored else " without --tls"
        raise LocalError(
            f"--data-dir {data_dir} holds a cluster made with {options}: use the same options, "
            f"use another --data-dir, or move the directory aside"
        )


@contextlib.contextmanager
def locked(data_dir: Path) -> Iterator[None]:
    """Lock a directory against other runs. Checking ports would miss one whose members are down."""
    with (data_dir / OPTIONS_FILE).open("r+") as settings:
        try:
            fcntl.flock(settings, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise LocalError(
                f"another kvstore local is using {data_dir}: stop it, or use another --data-dir"
            ) from None
        yield


@contextlib.contextmanager
def temporary_directory() -> Iterator[Path]:
    path = tempfile.mkdtemp(prefix="kvstore-")
    WATCHDOG.add(path)
    try:
        yield Path(path)
    finally:
        shutil.rmtree(path, ignore_errors=True)
        WATCHDOG.discard(path)
