"""Changes the name by which ``ps``, ``pgrep`` and ``pidof`` know this process, on Linux."""

from __future__ import annotations

import ctypes
from contextlib import suppress
from pathlib import Path
from typing import Final

_ARGUMENTS_START: Final = 45
"""Position of ``arg_start`` in /proc/PID/stat after the command's closing parenthesis."""


def rename_process(name: str) -> None:
    """Put `name` in place of the interpreter in the command line, and make it the short name.

    The script's path stays, so that a search for it still finds the process. The command line
    cannot grow, so `name` must not be longer than "python". Without /proc, nothing changes.
    """
    with suppress(OSError):
        old = Path("/proc/self/cmdline").read_bytes()
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
        start, end = map(int, fields[_ARGUMENTS_START : _ARGUMENTS_START + 2])
        new = name.encode() + b"\0" + old.partition(b"\0")[2]
        # Sandboxes such as gVisor report no addresses. Python has its own copy of the arguments.
        if start and len(new) <= len(old) == end - start:
            ctypes.memmove(start, new.ljust(len(old), b"\0"), len(old))
        Path("/proc/self/comm").write_text(name)
