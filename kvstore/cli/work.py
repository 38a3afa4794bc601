"""The processes that run under ``kvstore lock``, and how they are ended.

The keeper ends them with the lock. If the keeper is killed, ``kvstore lock`` inherits them, and
ends them in the same way. Both need Linux to find a process whose parent has ended.

The keeper imports this module, so it must not import the client.
"""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterable
from typing import Final

from kvstore.system import WINDOWS, libc, process_table
from kvstore.system.clock import uptime

POLL_S: Final = 0.02
"""Time between two looks at the work. It must be well below the margin of the shortest TTL."""
_KILL: Final = signal.SIGTERM if WINDOWS else signal.SIGKILL


class Work:
    """The child that this process is about to start, and all that descends from it."""

    child: subprocess.Popen[bytes]

    def __init__(self) -> None:
        """Raises OSError if processes cannot be listed."""
        # A shell may have left us children of its own, as with ``kvstore lock ... > >(tee log)``.
        self._others = process_table.descendants(os.getpid())
        self.adopts = libc.adopt_orphans()

    def child_runs(self) -> bool:
        """Return whether the child itself runs, and reap the adopted processes that have ended."""
        while self.adopts and (pid := process_table.ended_child()):
            if pid == self.child.pid:
                self.child.wait()
            else:
                os.waitpid(pid, 0)
        return self.child.poll() is None

    def processes(self) -> set[int]:
        """Raises OSError, which leaves open whether any process runs."""
        found = {self.child.pid} if self.child_runs() else set()
        if self.adopts and not process_table.has_children():
            return found
        found.update(process_table.descendants(os.getpid()))
        for other in self._others:
            found -= {other, *process_table.descendants(other)}
        return found

    def may_run(self) -> bool:
        try:
            return bool(self.processes())
        except OSError:
            return True

    def end(self, grace_s: float) -> None:
        """Send SIGTERM, and SIGKILL after `grace_s`. Only another user's processes can remain."""
        kill_at = uptime() + grace_s
        asked = self._signal_all(signal.SIGTERM)
        while (self.may_run() or not self.adopts) and uptime() < kill_at:
            time.sleep(POLL_S)
        if not self.adopts:  # some may have lost their parent
            send_signal(asked or (), _KILL)
        while self._signal_all(_KILL) != set():  # a process may have forked meanwhile
            time.sleep(POLL_S)

    def _signal_all(self, number: int) -> set[int] | None:
        """Return the processes that got the signal, or None if only the child could be found."""
        try:
            return send_signal(self.processes(), number)
        except OSError:
            send_signal([self.child.pid] if self.child_runs() else [], number)
            return None


def send_signal(pids: Iterable[int], number: int) -> set[int]:
    """Return the processes that got the signal."""
    reached = set()
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended, or is another user's
            os.kill(pid, number)
            reached.add(pid)
    return reached
