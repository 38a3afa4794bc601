"""Asks a server's program what it is."""

import functools
import subprocess
from collections.abc import Sequence

from kvstore.api.version import own_version
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import PROGRAM


def ask(program: Sequence[str], option: str) -> str:
    """Return what a server prints for an option such as ``--help``; "" if it does not answer."""
    try:
        completed = subprocess.run(
            [*program, option],
            env=child_environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=30,
            check=False,
        )
    except OSError, subprocess.TimeoutExpired:
        return ""
    return completed.stdout + completed.stderr


@functools.cache
def is_kvstore(program: tuple[str, ...]) -> bool:
    """Return whether a program runs this version of kvstore, even through a wrapper script."""
    own_line = f"kvstore Version: {own_version()}"
    return program == PROGRAM or own_line in ask(program, "--version").splitlines()
