"""Keeps a data directory out of the user's git repository.

``git add -A`` would take the logs and the private keys. Worse, a later ``git reset`` or ``git
checkout`` would put back an old copy of all files at once, which no member can notice.
"""

import os
import re
import shlex
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvstore.cli.local.lookup import DEFAULT_ROOT
from kvstore.cli.local.options_file import OPTIONS_FILE

IGNORE_FILE: Final = ".gitignore"
_HEADER: Final = "# Created by kvstore local.\n"
_OWN_FILES: Final = (
    IGNORE_FILE,
    OPTIONS_FILE,
    "infra[1-9].etcd",
    "infra[1-9].log",
    "*infra[1-9].rescued-*",
    ".repairing-*",
    "backup-????????-??????-????????",
    "rebuilt-????????-??????-????????",
    "served",
    ".served.tmp",
    "local-contents.json",
    ".local-contents.json.tmp",
    "revision",
    "fault.sock",
    "dashboard.log",
    "local.log",
    "kube-*.log",
    "nodes.log",
    "kubeconfig",
    "certs/*.key",
    "kubernetes/*.key",
    "kubernetes/cache",
    "kubernetes/direct-kubeconfig",
    "kubernetes/secret",
    "kubernetes/tokens.csv",
)
"""The data, logs and secrets of a cluster, for a directory that may hold the user's files too."""
_VITAL_FILES: Final = ("infra?.etcd/*", "served", "certs/ca.key")
_GIT_S: Final = 10.0


def ignore_directory(data_dir: Path) -> None:
    """Make git ignore the cluster's files, but none of the user's. Existing rules stay."""
    path = data_dir / IGNORE_FILE
    with suppress(OSError):  # `exposure_warning` reports the result
        has_rules = path.exists() and path.stat().st_size > 0  # a full disk leaves it empty
        # A project's own rules are for the user to write, and to commit.
        is_project = Path.cwd().is_relative_to(data_dir.resolve())
        if not has_rules and not is_project:
            is_empty = set(os.listdir(data_dir)) <= {IGNORE_FILE, OPTIONS_FILE}
            rules = ["*"] if is_empty or _is_default(data_dir) else [f"/{n}" for n in _OWN_FILES]
            path.write_text(_HEADER + "".join(f"{rule}\n" for rule in rules))


def _is_default(data_dir: Path) -> bool:
    return data_dir.parent.name == DEFAULT_ROOT.name


def exposure_warning(data_dir: Path) -> str:
    """Return a warning if git tracks the cluster's files or would add them, or else ""."""
    if tracked := _listed_by_git(data_dir, "--cached"):
        paths = [data_dir] if _is_default(data_dir) else tracked
        return (
            "Warning: git tracks the cluster's files, so a checkout or reset can discard writes."
            " A checkout of a commit that has them always will, so if the data matters, stop the"
            " cluster, copy it to a new directory, and use that as --data-dir. To keep the files"
            " out of new commits, run this and commit:\n"
            f"  git rm -rfq --cached {shlex.join(map(str, paths))}\n"
        )
    if exposed := _listed_by_git(data_dir, "--others", "--exclude-standard"):
        return (
            f"Warning: git does not ignore {', '.join(map(str, exposed))}. Once they are committed,"
            f" a checkout or reset can discard writes. Add them to {IGNORE_FILE}.\n"
        )
    return ""


def _listed_by_git(data_dir: Path, *selection: str) -> list[Path]:
    """Return the vital files that ``git ls-files`` finds, with a member's directory as a whole."""
    location = data_dir.resolve()
    # On macOS without the developer tools, running git opens a dialogue.
    if not any(os.path.exists(folder / ".git") for folder in (location, *location.parents)):
        return []
    command = ["git", "-c", "core.fsmonitor=false", "ls-files", "-z", *selection, *_VITAL_FILES]
    with suppress(OSError, subprocess.SubprocessError):
        listed = subprocess.run(
            command, cwd=data_dir, stdin=subprocess.DEVNULL, capture_output=True, timeout=_GIT_S
        )
        names = os.fsdecode(listed.stdout).split("\0")
        return sorted({data_dir / re.sub(r"(?<=\.etcd)/.*", "", name) for name in names if name})
    return []
