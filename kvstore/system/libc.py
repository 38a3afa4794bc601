"""Functions of the C library that Python does not wrap."""

import ctypes
import os
import re
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36

# Flags of mlockall(2) on Linux, equal on all architectures where our dependencies have wheels.
_MCL_CURRENT = 1
_MCL_FUTURE = 2
_MCL_ONFAULT = 4


_LMDB_SEMAPHORE: Final = re.compile(rb"/MDB[rw][!-~]{10}(?=\0)")

LIBC: Final = ctypes.CDLL("msvcrt" if sys.platform == "win32" else None, use_errno=True)


def set_malloc_thresholds(trim_bytes: int, mmap_bytes: int) -> bool:
    """Set malloc's thresholds as in mallopt(3). Returns False unless the library is glibc."""
    return hasattr(LIBC, "mallopt") and bool(
        LIBC.mallopt(_M_TRIM_THRESHOLD, trim_bytes) and LIBC.mallopt(_M_MMAP_THRESHOLD, mmap_bytes)
    )


def trim_heap() -> None:
    """Return the free pages of malloc's heap to the system, if the library is glibc."""
    if hasattr(LIBC, "malloc_trim"):
        LIBC.malloc_trim(ctypes.c_size_t(0))


def lock_touched_pages() -> bool:
    """Keep each page in RAM once it is touched. Returns False except on Linux; raises OSError."""
    if sys.platform != "linux":
        return False
    if LIBC.mlockall(_MCL_CURRENT | _MCL_FUTURE | _MCL_ONFAULT):
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return True


def adopt_orphans() -> bool:
    """Become the parent of every descendant whose parent ends. Returns False except on Linux."""
    return sys.platform == "linux" and not LIBC.prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))


def die_with_parent() -> None:
    """Have Linux kill this process when its parent ends."""
    LIBC.prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))


def forget_waiters_at_forks() -> None:
    """Have every forked child forget the threads that waited for Python's locks and queues.

    Python lists those threads in a table whose entries lie on their stacks. A child gives the
    stacks to new threads, and then crashes in the table. `os.fork` clears the table, but a fork in
    C code does not. This registers the same step with the C library.
    """
    clear = getattr(ctypes.pythonapi, "_PyParkingLot_AfterFork", None)
    # glibc exports pthread_atfork(3) only under this name, with a fourth argument.
    register = getattr(LIBC, "__register_atfork", None) or getattr(LIBC, "pthread_atfork", None)
    if clear and register:
        register(None, None, clear, None)


def remove_lmdb_semaphores(data_dir: Path) -> None:
    """Remove the named semaphores of a member that is not running.

    On macOS, LMDB locks with two of them and writes their names into its lock file. A killed member
    leaves them until it restarts or the machine does, and their number is limited.
    """
    with suppress(OSError):
        for lock in data_dir.glob("member/snap/*-lock"):
            for name in _LMDB_SEMAPHORE.findall(lock.read_bytes()):
                LIBC.sem_unlink(name)
