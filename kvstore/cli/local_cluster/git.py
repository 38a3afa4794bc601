"""Keeps a data directory out of the user's git repository.

``git add -A`` would take the logs and the private keys. Worse, a later ``git reset`` or ``git
checkout`` would put back an old copy of all files at once, which no member can notice.
"""

from __future__ import annotations

import os
import shlex
import subprocess
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from kvstore.cli.local_cluster.lookup import DEFAULT_ROOT
from kvstore.cli.local_cluster.options_file import OPTIONS_FILE

IGNORE_FILE: Final = ".gitignore"
_IGNORE_ALL: Final = "# Created by kvstore local.\n*\n"
_OWN_ENTRIES: Final = (
    IGNORE_FILE,
    OPTIONS_FILE,
    "*.etcd",
    "*.log",
    "*.rescued-*",
    ".repairing-*",
    ".served.tmp",
    "backup-*",
    "certs",
    "fault.sock",
    "kubeconfig",
    "kubernetes",
    "rebuilt-*",
    "revision",
    "served",
)
"""Patterns of all that any release has put into a data directory."""
_VITAL_FILES: Final = ("infra?.etcd/*", "served", "certs/ca.key")
_GIT_S: Final = 10.0


def ignore_directory(data_dir: Path) -> None:
    """Make git ignore a directory, unless the user keeps files of their own there."""
    path = data_dir / IGNORE_FILE
    with suppress(OSError):  # `exposure_warning` reports the result
        has_rules = path.exists() and path.stat().st_size > 0  # a full disk leaves it empty
        if not has_rules and _is_only_for_cluster(data_dir):
            path.write_text(_IGNORE_ALL)


def _is_only_for_cluster(data_dir: Path) -> bool:
    if data_dir.parent.name == DEFAULT_ROOT.name:
        return True
    if Path.cwd().is_relative_to(data_dir.resolve()):  # a project, even if it is still empty
        return False
    names = set(os.listdir(data_dir)) - {IGNORE_FILE, OPTIONS_FILE}
    has_members = any(fnmatchcase(name, "infra?.*") for name in names)
    are_all_own = all(any(fnmatchcase(name, own) for own in _OWN_ENTRIES) for name in names)
    return not names or (has_members and are_all_own)


def exposure_warning(data_dir: Path) -> str:
    """Return a warning if git tracks the cluster's files or would add them, or else ""."""
    if tracked := _listed_by_git(data_dir, "--cached"):
        paths = [data_dir] if _is_only_for_cluster(data_dir) else tracked
        return (
            "Warning: git tracks the cluster's files, so a checkout or reset can discard writes."
            f" Run this, and commit:\n  git rm -rfq --cached {shlex.join(map(str, paths))}\n"
        )
    if exposed := _listed_by_git(data_dir, "--others", "--exclude-standard"):
        return (
            f"Warning: git does not ignore {', '.join(map(str, exposed))}. Once they are committed,"
            f" a checkout or reset can discard writes. Add them to {IGNORE_FILE}.\n"
        )
    return ""


def _listed_by_git(data_dir: Path, *selection: str) -> list[Path]:
    """Return the directory's entries in which ``git ls-files`` finds vital files."""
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
        return sorted({data_dir / Path(name).parts[0] for name in names if name})
    return []
