"""The data directory of a local cluster."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from kvstore.cli.local_cluster import record, swap
from kvstore.cli.local_cluster.errors import LocalError
from kvstore.cli.local_cluster.layout import HOST, member_name
from kvstore.cli.local_cluster.member_data import SNAP, has_data
from kvstore.cli.local_cluster.options_file import OPTIONS_FILE, as_flags
from kvstore.cli.local_cluster.rescue import rescued
from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.errors import DataDirError
from kvstore.system.posix import fcntl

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
        if not path.exists() or not path.stat().st_size:  # a kill can leave it empty
            path.write_text(json.dumps(settings) + "\n")
            return
        stored = json.loads(path.read_text())
    except OSError as error:
        raise LocalError(f"--data-dir {data_dir}: {error}") from error
    except ValueError as error:
        raise LocalError(
            f"--data-dir {data_dir}: {path} is damaged ({error}). If kvstore local wrote it, remove"
            " it, and start with the same --size, --base-port and --tls as before"
        ) from error
    if not isinstance(stored, dict) or "size" not in stored:
        raise LocalError(f"{path} was not written by kvstore local: use another --data-dir")
    if stored != settings:
        options = as_flags(stored) + ("" if "tls" in stored else " without --tls")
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


def require_cluster(data_dir: Path) -> None:
    """Raise LocalError unless a cluster has run in a directory."""
    if (data_dir / record.FILE).exists() or rescued(data_dir) or swap.unfinished(data_dir):
        return
    if not any(map(has_data, data_dir.glob("infra?.etcd"))):
        raise LocalError(
            f"there is nothing to repair, because no cluster has run in {data_dir.absolute()}."
            " Use the same folder, --data-dir and --tls as before, or omit --repair for a new"
            " cluster"
        )


def require_same_layout(data_dir: Path, ports: Sequence[int], tls: bool) -> None:
    """If `OPTIONS_FILE` is lost, raise LocalError unless the members' files fit the options."""
    if (data_dir / OPTIONS_FILE).exists():
        return
    paths = [*data_dir.glob("infra[1-9].etcd"), *rescued(data_dir)]
    stored: set[str] = set()
    for path in paths:
        with contextlib.suppress(DataDirError, OSError):
            stored.update(identity.urls if (identity := identity_file.load(path / SNAP)) else ())
    given = {f"{'https' if tls else 'http'}://{HOST}:{port + 1}" for port in ports}
    last = max((path.stem for path in paths), default="")
    if last > member_name(len(ports) - 1) or (stored and stored.isdisjoint(given)):
        raise LocalError(
            f"{data_dir} has members up to {last}, with the peer URLs {', '.join(sorted(stored))}:"
            " use the same --size, --base-port and --tls as before"
        )
