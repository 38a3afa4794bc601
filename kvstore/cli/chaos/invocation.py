"""The validated command line of ``kvstore chaos``, and the command that repeats the run."""

import argparse
import os
import platform
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvstore.api.version import own_version
from kvstore.cli.parser import Parser
from kvstore.cluster.processes.server_version import ask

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
        command: the program to test, if any.
    """

    words: Sequence[str]
    options: argparse.Namespace
    server: tuple[str, ...]
    directory: Path
    command: Sequence[str] = ()

    def repeat(self, **changes: object) -> str:
        """Return the shell command for another run with this seed. None removes an option.

        True adds an option that takes no value.
        """
        changes = {"seed": self.options.seed, "out": None} | changes
        parser = Parser(add_help=False)  # strips the changed options, with or without "="
        added = []
        for name, value in changes.items():
            option = f"--{name.replace('_', '-')}"
            parser.add_argument(option, nargs="?")
            if value is not None:
                added.append(option if value is True else f"{option}={value}")
        _, kept = parser.parse_known_args(self.words)
        command = ["--", *self.command] if self.command else []
        return shlex.join(["kvstore", "chaos", *added, *kept, *command])

    def without_password(self, command: str) -> str:
        """Mask the password of --user in a shell command, since reports get shared."""
        return shlex.join(map(self.masked, shlex.split(command))) if self.options.user else command

    def masked(self, text: str) -> str:
        """Mask the password wherever a text has the NAME:PASSWORD of --user."""
        user = self.options.user
        return text.replace(user, f"{user.partition(':')[0]}:PASSWORD") if user else text

    def facts(self) -> dict[str, str]:
        return facts(self.options.seed, self.options.size, self.server, self.options.flags)


def facts(seed: int, size: int, server: Sequence[str], flags: Sequence[str]) -> dict[str, str]:
    """Return the seed, the versions and the machine's details, for a report."""
    return {
        "seed": str(seed),
        "members": f"{size} × {shlex.join(server)} {shlex.join(flags)}",
        "server": _version(server),
        "kvstore": own_version(),
        "Python": platform.python_version(),
        "system": platform.platform(),
        "cores": str(os.cpu_count()),
    }


def _version(program: Sequence[str]) -> str:
    """Return the first lines that the program prints for ``--version``."""
    return "; ".join(ask(program, "--version").split("\n")[:2]).rstrip("; ") or "unknown"
