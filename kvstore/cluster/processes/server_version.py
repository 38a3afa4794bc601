"""Asks a server's program what it is."""

import functools
import subprocess
from collections.abc import Sequence
from typing import Final

from kvstore.api.version import own_version
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import PROGRAM, run_within

_ANSWER_S: Final = 30.0


def ask(program: Sequence[str], option: str) -> str:
    """Return what a server prints for an option such as ``--help``; "" if it does not answer."""
    try:
        completed = run_within([*program, option], _ANSWER_S, child_environment())
    except OSError, subprocess.TimeoutExpired:
        return ""
    return completed.stdout + completed.stderr


@functools.cache
def is_kvstore(program: tuple[str, ...]) -> bool:
    """Return whether a program runs this version of kvstore, even through a wrapper script."""
    own_line = f"kvstore Version: {own_version()}"
    return program == PROGRAM or own_line in ask(program, "--version").splitlines()
