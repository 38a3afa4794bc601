"""A process's descendants and resources, from psutil. On Linux, they are unknown without /proc.

psutil is imported late, because that takes 10 ms, and neither a member nor a fixture needs it to
start.
"""

from __future__ import annotations

import os
from typing import NamedTuple

from kvstore.system import procfs


class Usage(NamedTuple):
    """Resources of this process. `started_s` is a Unix time."""

    open_files: int
    virtual_bytes: int
    resident_bytes: int
    started_s: float


def usage() -> Usage | None:
    import psutil

    try:
        process = psutil.Process()
        memory = process.memory_info()
        return Usage(process.num_fds(), memory.vms, memory.rss, process.create_time())
    except (psutil.Error, OSError):
        return None


def is_available() -> bool:
    """Return whether `descendants` can find anything."""
    import psutil

    try:
        psutil.Process().children()
    except (psutil.Error, OSError):
        return False
    return True


def descendants(pid: int) -> list[int]:
    import psutil

    try:
        return [child.pid for child in psutil.Process(pid).children(recursive=True)]
    except (psutil.Error, OSError):
        return []


def is_busy(pid: int) -> bool:
    """Return whether a process or a descendant computes, or waits for a processor or a disk.

    Without /proc, all processes count as busy while the machine is overloaded.
    """
    if procfs.mounted():
        return any(map(procfs.has_busy_thread, (pid, *descendants(pid))))
    try:
        return os.getloadavg()[0] > (os.cpu_count() or 1)
    except OSError:
        return False
