"""Notices that `DIRECTORY_VARIABLE` and the working directory mean different clusters.

The variable wins. But ``eval "$(kvstore local --env)"`` leaves it in a shell that later moves on to
another project, where nobody means it. So ``--env`` also exports a *note*: the directory, and the
folder's clusters that the user has passed over for it. A variable that the note does not name was
set on purpose.
"""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from kvstore.cli.local_cluster import lookup
from kvstore.cli.local_cluster.description import DIRECTORY_VARIABLE, NOTE_VARIABLE
from kvstore.cli.local_cluster.errors import LocalError


class Disagreement(NamedTuple):
    """The directory that the variable names, and those of the folder's own clusters."""

    named: Path
    rivals: list[Path]
    are_running: bool

    @property
    def warning(self) -> str:
        places = " and ".join(map(str, self.rivals))
        how = f"add {_flags(self.rivals)}"
        if not self.are_running:
            how = f"start it, and {how}"
        return (
            f"Warning: {DIRECTORY_VARIABLE} selects the cluster in {self.named}, but this folder"
            f" has its own in {places}. To use that, {how}\n"
        )

    @property
    def choices(self) -> str:
        return _flags([self.named, *self.rivals] if self.are_running else [self.named])

    @property
    def is_intended(self) -> bool:
        """Whether the user has set the variable, or has preferred its cluster to these rivals."""
        noted = os.environ.get(NOTE_VARIABLE, "")
        is_from_env = noted.startswith(_note(self.named, []))
        return not is_from_env or noted == _note(self.named, self.rivals)


def find(given: Path | None) -> Disagreement | None:
    """Return the disagreement, unless ``--data-dir`` settles it. The named cluster must run."""
    named = None if given else lookup.named_directory(None)
    if not named or not (rivals := _rivals(named)):
        return None
    found = Disagreement(named, rivals, are_running=_runs(rivals[0]))
    # If the user has set the variable on purpose, a stopped cluster causes no warning.
    return found if found.are_running or not found.is_intended else None


def note_for(data_dir: Path) -> str:
    """Return the value of `NOTE_VARIABLE` for a cluster that was chosen just now."""
    return _note(data_dir, _rivals(data_dir))


def _note(data_dir: Path, rivals: list[Path]) -> str:
    return "".join(f"{path}{os.pathsep}" for path in (data_dir, *rivals))


def _rivals(data_dir: Path) -> list[Path]:
    """Return the clusters that this folder means, unless `data_dir` is one of them.

    These are the nearest running ones, or else the nearest of another project that have data.
    """

    def is_stopped_elsewhere(path: Path) -> bool:
        project = path.resolve().parent.parent
        return os.path.isdir(path) and not data_dir.resolve().is_relative_to(project)

    with suppress(FileNotFoundError):  # the working directory was removed
        for is_cluster in (_runs, is_stopped_elsewhere):
            for candidates in lookup.default_directories():
                if found := [path.absolute() for path in candidates if is_cluster(path)]:
                    return [] if any(map(data_dir.samefile, found)) else found
    return []


def _runs(data_dir: Path) -> bool:
    try:
        return lookup.only_running([data_dir]) is not None
    except (LocalError, OSError):  # it is out of this user's reach
        return False


def _flags(directories: list[Path]) -> str:
    return " or ".join(f"--data-dir={shlex.quote(str(path))}" for path in directories)
