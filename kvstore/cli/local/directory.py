"""The data directory of a local cluster."""

import contextlib
import errno
import os
import shlex
import shutil
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvstore.cli.local import record, swap
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.git import IGNORE_FILE
from kvstore.cli.local.launcher import DETACHED_LOG
from kvstore.cli.local.lookup import DEFAULT_ROOT, default_directories
from kvstore.cli.local.member_data import SNAP, has_data
from kvstore.cli.local.options_file import OPTIONS_FILE, read_options
from kvstore.cli.local.ports import HOST, base_port_of, member_name
from kvstore.cli.local.rescue import rescued
from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.errors import DataDirError

CERTS_DIR: Final = "certs"
_OUTLASTING: Final = (OPTIONS_FILE, IGNORE_FILE, DETACHED_LOG)
"""The files that a detached ephemeral cluster leaves. The log may say why it has ended."""


def has_member_data(data_dir: Path) -> bool:
    if rescued(data_dir) or swap.unfinished(data_dir):
        return True
    return any(map(has_data, data_dir.glob("infra?.etcd")))


def has_run(data_dir: Path) -> bool:
    """Return whether a cluster has run in a directory, even if its members' data is lost."""
    return (data_dir / record.FILE).exists() or has_member_data(data_dir)


def require_cluster(data_dir: Path) -> None:
    """Raise LocalError unless a cluster has run in a directory."""
    if not has_run(data_dir):
        raise LocalError(
            f"there is nothing to repair, because no cluster has run in {data_dir.absolute()}."
            " Use the same folder, --data-dir and --tls as before, or omit --repair for a new"
            " cluster"
        )


def _stored_peer_urls(data_dir: Path) -> dict[str, set[str]]:
    """Return the name of each member that has a directory -> the peer URLs in its identity file."""
    found: dict[str, set[str]] = {}
    for path in (*data_dir.glob("infra[1-9].etcd"), *rescued(data_dir)):
        urls = found.setdefault(path.stem, set())
        with contextlib.suppress(DataDirError, OSError):
            urls.update(identity.urls if (identity := identity_file.load(path / SNAP)) else ())
    return found


def base_port_of_members(data_dir: Path) -> int:
    """Return the base port that most of the members' files suggest; 0 if they suggest none."""
    votes: Counter[int] = Counter()
    for name, urls in _stored_peer_urls(data_dir).items():
        number = int(name.removeprefix("infra")) - 1
        ports = (url.rpartition(":")[2] for url in urls)
        votes.update(base_port_of(number, int(port) - 1) for port in ports if port.isdigit())
    return max(votes, key=votes.__getitem__, default=0)


def require_same_layout(data_dir: Path, ports: Sequence[int], tls: bool) -> None:
    """Raise LocalError unless the members' files fit the options. `OPTIONS_FILE` is lost."""
    by_name = _stored_peer_urls(data_dir)
    stored = {url for urls in by_name.values() for url in urls}
    given = {f"{'https' if tls else 'http'}://{HOST}:{port + 1}" for port in ports}
    last = max(by_name, default="")
    if last > member_name(len(ports) - 1) or (stored and stored.isdisjoint(given)):
        raise LocalError(
            f"{data_dir} has members up to {last}, with the peer URLs {', '.join(sorted(stored))}:"
            " use the same --size and --tls as before, and --base-port 0 to take their ports. For"
            " a new cluster, move the directory aside"
        )


def require_only_ephemeral_data(data_dir: Path) -> None:
    """Raise LocalError if `clear_ephemeral` would delete what somebody meant to keep."""
    if _data_entries(data_dir) and "ephemeral" not in read_options(data_dir):
        raise LocalError(f"--detach --ephemeral would delete what is in {data_dir}: move it aside")


def _data_entries(data_dir: Path) -> list[Path]:
    return [path for path in data_dir.iterdir() if path.name not in _OUTLASTING]


def clear_ephemeral(data_dir: Path) -> None:
    """Delete the data of a detached ephemeral cluster, and then its options."""
    for path in _data_entries(data_dir):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
    (data_dir / OPTIONS_FILE).write_text("")


def clusters_above() -> list[Path]:
    """Return the default directories of the parent folders that hold data, the nearest first."""
    _, *parents = default_directories()
    return [path for folder in parents for path in folder if has_member_data(path)]


def advice_for(error: OSError, data_dir: Path) -> str:
    """Return advice to append to an error, if the cluster's files cannot be written."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return f". Make room on the disk of {data_dir}"
    if not isinstance(error, PermissionError) or not error.filename:
        return ""
    denied = Path(os.fsdecode(error.filename)).absolute()
    own = (DEFAULT_ROOT if data_dir.parent == DEFAULT_ROOT else data_dir).absolute()
    if not denied.is_relative_to(own):
        return ""
    obstacle = next(path for path in (denied, *denied.parents) if os.path.exists(path))
    if not obstacle.is_relative_to(own):
        return f". You may not write to {obstacle}: choose another --data-dir, or use --ephemeral"
    if obstacle.stat().st_uid == os.geteuid():
        return f". To regain access:\n  chmod -R u+rwX {shlex.quote(str(own))}"
    return (
        f". {obstacle} belongs to another user, as after a run with sudo. If the cluster is yours:"
        f"\n  sudo chown -R {os.geteuid()} {shlex.quote(str(own))}"
    )
