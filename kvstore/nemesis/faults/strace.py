"""Delays or fails a process's fsyncs with strace, for when LD_PRELOAD does not work."""

from pathlib import Path
from typing import Final

_SYNCS: Final = "fsync,fdatasync"
_RING: Final = "io_uring_enter"


def tracer(pid: int, change: str, output: Path) -> list[str]:
    """Return the command that changes all syncs of a process until it ends.

    strace cannot see io_uring's syncs. So io_uring is made to fail, and the member falls back to
    writing its log in a thread.

    Args:
        change: as in strace's option ``inject``, such as ``error=EIO``.
        output: gets a line for each call.
    """
    command = ["strace", "-f", "-o", str(output), "-e", f"trace={_SYNCS},{_RING}"]
    command += ["-e", f"inject={_SYNCS}:{change}", "-e", f"inject={_RING}:error=EPERM"]
    return [*command, "-p", str(pid)]
