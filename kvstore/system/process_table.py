"""Finds a process's descendants, and whether they are busy: in /proc, or else with ``ps``."""

from __future__ import annotations

import os
import shutil
import subprocess
from typing import Final, NamedTuple

from kvstore.system import procfs

_COLUMNS: Final = ("-o", "pid=", "-o", "ppid=", "-o", "stat=")
_BUSY_STATES: Final = ("R", "D", "U")
"""Runnable, and waiting for a disk as Linux and macOS write it."""


class _Row(NamedTuple):
    pid: int
    parent: int
    state: str


def is_available() -> bool:
    """Return whether `descendants` can find anything."""
    return procfs.mounted() or bool(_rows())


def descendants(pid: int) -> list[int]:
    return procfs.descendants(pid) if procfs.mounted() else _family(pid, _rows())[1:]


def is_busy(pid: int) -> bool:
    """Return whether a process or a descendant computes, or waits for a processor or a disk.

    Where processes cannot be listed, all of them count as busy while the machine is overloaded.
    """
    if procfs.mounted():
        return procfs.is_busy(pid)
    if not (rows := _rows()):
        return _is_overloaded()
    family = _family(pid, rows)
    return any(row.state.startswith(_BUSY_STATES) for row in rows if row.pid in family)


def _is_overloaded() -> bool:
    try:
        return os.getloadavg()[0] > (os.cpu_count() or 1)
    except OSError:
        return False


def _family(root: int, rows: list[_Row]) -> list[int]:
    family = [root]
    for pid in family:
        family += [row.pid for row in rows if row.parent == pid and row.pid != root]
    return family


def _rows() -> list[_Row]:
    program = shutil.which("ps", path=os.defpath) or "ps"
    try:
        listed = subprocess.run(
            [program, "-A", *_COLUMNS],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            start_new_session=True,  # out of the reach of Ctrl-C
        )
        lines = map(str.split, listed.stdout.splitlines())
        return [_Row(int(pid), int(parent), state) for pid, parent, state in lines]
    except (OSError, ValueError):
        return []
