"""A checked command line of ``kvstore chaos``, and how to print one that repeats it."""

from __future__ import annotations

import argparse
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

REPORT: Final = "report.html"


class UsageError(Exception):
    """The command line cannot work. The text says why."""


@dataclass(frozen=True, slots=True)
class Invocation:
    """What the user asked for.

    Attributes:
        words: the options as typed, without the program's command.
        server: the command that starts a member.
        directory: for logs and the report; it exists.
    """

    words: Sequence[str]
    options: argparse.Namespace
    server: tuple[str, ...]
    directory: Path

    def repeat(self, **changes: object) -> str:
        """Return the shell command for another run with this seed. None removes an option."""
        changes = {"seed": self.options.seed, "out": None} | changes
        replaced = argparse.ArgumentParser(add_help=False)  # knows every spelling of an option
        added = []
        for name, value in changes.items():
            option = f"--{name.replace('_', '-')}"
            replaced.add_argument(option, nargs="?")
            added += [] if value is None else [f"{option}={value}"]
        _, kept = replaced.parse_known_args(self.words)
        return shlex.join(["kvstore", "chaos", *added, *kept])
