"""Runs one command, and ends it with all its descendants when standard input closes.

Standard input is a socket to the parent, so this also happens if the parent is killed. On Linux the
supervisor adopts orphans, and so finds daemons that have left the command's process group.

    parent:      one byte, the number of a signal for all descendants
    supervisor:  one line, "exit CODE" (negative for a signal) or "error TEXT"
"""

import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Sequence
from typing import Final

from kvstore.system import libc, process_table
from kvstore.system.process_title import hide_passwords

GRACE_S: Final = 5.0
"""Time between SIGTERM and SIGKILL."""
HURRY: Final = signal.SIGUSR1
"""This signal to the supervisor ends that time early."""
_POLL_S: Final = 0.05


class _ProcessTree:
    def __init__(self, command: Sequence[str]) -> None:
        self._adopts = process_table.is_available() and libc.adopt_orphans()
        self._pid = os.posix_spawnp(
            command[0],
            list(command),
            os.environ,
            file_actions=[(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)],
            setpgroup=0,
            setsigdef=(signal.SIGINT, signal.SIGPIPE, signal.SIGXFSZ),
        )
        self._exited = threading.Event()
        self._empty = threading.Event()
        threading.Thread(target=self._reap, daemon=True).start()

    def _reap(self) -> None:
        with contextlib.suppress(ChildProcessError):
            while True:
                pid, status = os.wait()
                if pid == self._pid:
                    self._exited.set()
                    _reply(f"exit {os.waitstatus_to_exitcode(status)}")
        self._empty.set()

    def signal(self, number: int) -> None:
        """Signal all descendants, or where some cannot be tracked, the command's group."""
        pids = None
        with contextlib.suppress(OSError):
            pids = process_table.descendants(os.getpid()) if self._adopts else None
        if pids is None:
            self._signal_group(number)
        for pid in pids or ():
            with contextlib.suppress(OSError):
                os.kill(pid, number)

    def _signal_group(self, number: int) -> None:
        with contextlib.suppress(OSError):
            os.killpg(self._pid, number)

    def end(self) -> None:
        """End all descendants, but first give the command time to stop its own daemons."""
        deadline = time.monotonic() + GRACE_S
        if not self._exited.is_set():
            self._signal_group(signal.SIGTERM)
            self.signal(signal.SIGCONT)
            self._exited.wait(GRACE_S)
        if self._adopts and self._empty.is_set():
            return
        self.signal(signal.SIGTERM)
        self._empty.wait(max(0.0, deadline - time.monotonic()))
        for _ in range(int(GRACE_S / _POLL_S)):  # a process may fork while the others are killed
            self.signal(signal.SIGKILL)
            if self._empty.wait(_POLL_S):
                return


def _reply(line: str) -> None:
    with contextlib.suppress(OSError):
        os.write(0, f"{line}\n".encode())


def main(command: Sequence[str]) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    signal.signal(HURRY, lambda *_: None)  # dying now would leave the command behind
    try:
        tree = _ProcessTree(command)
    except OSError as error:
        return _reply(f"error {error.strerror}")
    signal.signal(HURRY, lambda *_: tree.signal(signal.SIGKILL))
    try:
        with contextlib.suppress(OSError):
            while number := os.read(0, 1):
                tree.signal(number[0])
    finally:
        tree.end()


if __name__ == "__main__":
    hide_passwords()
    main(sys.argv[1:])
