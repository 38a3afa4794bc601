"""Finds a process's descendants, and whether they are busy. On Linux, that needs /proc.

Other systems need psutil. It is imported late, because that takes 10 ms.
"""

import contextlib
import os
import sys

from kvstore.system import proc_tree, procfs


def is_available() -> bool:
    """Return whether `descendants` works here."""
    try:
        descendants(os.getpid())
    except OSError:
        return False
    return True


def descendants(pid: int) -> list[int]:
    """Return a process's descendants. A process that has ended has none.

    Raises:
        OSError: processes cannot be listed, so it is unknown whether there are any.
    """
    if procfs.mounted():
        return proc_tree.descendants(pid)
    import psutil

    try:
        psutil.Process()  # without a table, every process would seem to have ended
        with contextlib.suppress(psutil.NoSuchProcess):
            return [child.pid for child in psutil.Process(pid).children(recursive=True)]
    except psutil.Error as error:
        raise OSError(f"the table of processes is unreadable: {error}") from error
    return []


def has_children() -> bool:
    """Return whether this process may have a child. Only Linux can tell, and needs no /proc."""
    if sys.platform == "linux":
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return False
    return True


def ended_child() -> int:
    """Return the pid of a child that has ended, without reaping it, or 0. Only Linux can tell."""
    if sys.platform != "linux":
        return 0
    try:
        ended = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return 0
    return ended.si_pid if ended else 0


def is_busy(pid: int) -> bool:
    """Return whether a process or a descendant computes, or waits for a processor or a disk.

    If /proc cannot be read, all processes count as busy while the machine is overloaded.
    """
    if procfs.mounted():
        with contextlib.suppress(OSError):
            return any(map(procfs.has_busy_thread, (pid, *descendants(pid))))
    try:
        return os.getloadavg()[0] > (os.cpu_count() or 1)
    except OSError:
        return False
