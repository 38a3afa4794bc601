"""Stops a subprocess gracefully, and then kills its process group."""

import contextlib
import os
import signal
import subprocess
from typing import Final

END_S: Final = 30.0
"""Time an interrupted command gets to remove its members, mounts and proxies."""


def end(process: subprocess.Popen[bytes]) -> None:
    """Interrupt a command that still runs, then kill the rest of its process group.

    The command must have been started with ``process_group=0`` or ``start_new_session=True``.
    """
    if process.poll() is None:
        process.send_signal(signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(END_S)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
