"""The process between ``kvstore lock`` and its command, which ends the command with the lock.

``kvstore lock`` could not do that if it were killed or stopped. So it sends the keeper an `Order`
whenever the lease is renewed, and the keeper ends the work once the orders run out. The command
stays in the caller's process group, and so keeps its terminal and gets Ctrl-C and Ctrl-Z.

This module starts with every such command, so it must not import the client.
"""

import contextlib
import json
import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from kvstore.cli import child
from kvstore.system import WINDOWS, libc, process_table
from kvstore.system.clock import uptime
from kvstore.system.process_title import hide_passwords
from kvstore.system.stop_signals import EXIT_BY_SIGNAL, SIGNALS

POLL_S: Final = 0.02
"""Time between two looks at the command. It must be well below the margin of the shortest TTL."""
LEFTOVERS_S: Final = 0.2
"""Time between two searches for the processes that the command has left in the background."""
EXIT_ERROR: Final = 1
_KILL: Final = signal.SIGTERM if WINDOWS else signal.SIGKILL


class Order(NamedTuple):
    """One line of JSON on the keeper's standard input."""

    until: float
    """The `uptime` until which the lock can be relied on."""
    stop: bool = False
    """Whether the user wants the work to stop."""
    forward: int = 0
    """A signal for the command, or 0."""


def start(
    command: Sequence[str], grace_s: float, variables: dict[str, bytes]
) -> subprocess.Popen[bytes]:
    """Start a keeper, which waits for its first order. It reports the command's failure itself."""
    words = [sys.executable, "-P", "-m", __name__, str(grace_s), *command]
    return child.start(words, variables, stdin=subprocess.PIPE)


def send(keeper: subprocess.Popen[bytes], order: Order) -> None:
    assert keeper.stdin is not None
    with contextlib.suppress(OSError):  # the keeper has just ended
        os.write(keeper.stdin.fileno(), json.dumps(order).encode() + b"\n")


class _Orders:
    """Reads the orders in a thread, because Windows cannot wait for a pipe with a timeout."""

    def __init__(self) -> None:
        self.until = -math.inf
        self.stop = False
        self.signals: deque[int] = deque()
        self._lines = open(0, "rb", buffering=0, closefd=False)  # noqa: SIM115
        self._take(self._lines.readline())

    def follow(self) -> None:
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        while self._take(self._lines.readline()):
            pass

    def _take(self, line: bytes) -> bool:
        """Obey a line, and return whether more can come. If none can, the lock's holder is dead."""
        order = Order(*json.loads(line)) if line else Order(-math.inf)
        self.until = order.until
        self.stop |= order.stop
        if order.forward:
            self.signals.append(order.forward)
        return bool(line)

    def have_run_out(self) -> bool:
        return uptime() >= self.until


class _Work:
    """The command and its descendants. Outside Linux, those whose parent has ended are missed."""

    def __init__(self, command: Sequence[str]) -> None:
        self._adopts = libc.adopt_orphans()
        self.command = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            preexec_fn=libc.die_with_parent if self._adopts else None,
        )

    def is_running(self) -> bool:
        """Return whether the command itself runs, and reap the adopted processes that ended."""
        while self._adopts and (pid := process_table.ended_child()):
            if pid == self.command.pid:
                self.command.wait()
            else:
                os.waitpid(pid, 0)
        return self.command.poll() is None

    def processes(self) -> set[int]:
        own = {self.command.pid} if self.is_running() else set()
        return own | set(process_table.descendants(os.getpid()))

    def was_killed(self) -> bool:
        return self.command.returncode < 0

    def leftovers(self) -> set[int]:
        """Return the processes that an ended command has left behind.

        A command that exits may leave a daemon, which has its own session. A killed one may not.
        """
        found = set()
        for pid in self.processes() if self._adopts else ():
            with contextlib.suppress(ProcessLookupError):
                if self.was_killed() or os.getsid(pid) == os.getsid(0):
                    found.add(pid)
        return found

    def end(self, grace_s: float) -> None:
        kill_at = uptime() + grace_s
        asked = self.processes()
        _signal(asked, signal.SIGTERM)
        while (self.processes() or not self._adopts) and uptime() < kill_at:
            time.sleep(POLL_S)
        if not self._adopts:  # some may have lost their parent
            _signal(asked, _KILL)
        while _signal(self.processes(), _KILL):  # a process may have forked meanwhile
            time.sleep(POLL_S)


def _signal(pids: Iterable[int], number: int) -> bool:
    """Return whether any process got the signal."""
    is_sent = False
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended, or is another user's
            os.kill(pid, number)
            is_sent = True
    return is_sent


def _wait(work: _Work, orders: _Orders) -> bool:
    """Wait for the work to end by itself. Return False if the orders run out first."""
    while work.is_running():
        if orders.have_run_out():
            return False
        while orders.signals:
            work.command.send_signal(orders.signals.popleft())
        time.sleep(POLL_S)
    asked: set[int] = set()
    while leftovers := work.leftovers():
        if orders.have_run_out():
            return False
        if orders.stop or work.was_killed():  # a shell does not pass a signal on to its children
            _signal(leftovers - asked, signal.SIGTERM)
            asked |= leftovers
        time.sleep(max(min(LEFTOVERS_S, orders.until - uptime()), 0))
    return True


def _fail(text: str, code: int = EXIT_ERROR) -> int:
    with contextlib.suppress(OSError):  # the terminal may be gone
        os.write(2, os.fsencode(f"Error: {text}\n"))
    return code


def _keep(command: Sequence[str], grace_s: float) -> int:
    orders = _Orders()
    if orders.have_run_out():
        return _fail("the command was not started, because its lock is lost")
    for number in SIGNALS:  # `kvstore lock` gets them too. Unlike SIG_IGN, this is not inherited.
        signal.signal(number, lambda *_: None)
    try:
        work = _Work(command)
    except OSError as error:
        return _fail(f"{command[0]}: {error.strerror}")
    if not WINDOWS:
        os.setpgid(0, 0)  # out of reach of Ctrl-Z, and of a kill of the caller's group
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # or a message could stop this process
    orders.follow()
    if not _wait(work, orders):
        work.end(grace_s)
        return _fail("the command was ended, because its lock is lost")
    if code := work.command.returncode:
        return _fail(child.failure(code), code if code > 0 else EXIT_BY_SIGNAL - code)
    return 0


if __name__ == "__main__":
    hide_passwords()
    sys.exit(_keep(sys.argv[2:], float(sys.argv[1])))
