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
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvstore.cli import child
from kvstore.cli.work import POLL_S, Work, send_signal
from kvstore.system import WINDOWS, libc
from kvstore.system.clock import uptime
from kvstore.system.process_title import hide_passwords
from kvstore.system.stop_signals import EXIT_BY_SIGNAL, SIGNALS

LEFTOVERS_S: Final = 0.2
"""Time between two searches for the processes that the command has left in the background."""
EXIT_ERROR: Final = 1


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


def _leftovers(work: Work) -> set[int]:
    """Return the processes that an ended command has left behind. Raises OSError.

    A command that exits may leave a daemon, which has its own session. A killed one may not.
    """
    found = set()
    for pid in work.processes() if work.adopts else ():
        with contextlib.suppress(ProcessLookupError):
            if work.child.returncode < 0 or os.getsid(pid) == os.getsid(0):
                found.add(pid)
    return found


def _wait(work: Work, orders: _Orders) -> bool:
    """Wait for the work to end by itself. Return False if the orders run out first."""
    while work.child_runs():
        if orders.have_run_out():
            return False
        while orders.signals:
            work.child.send_signal(orders.signals.popleft())
        time.sleep(POLL_S)
    asked: set[int] = set()
    while True:
        with contextlib.suppress(OSError):  # some may be left, so keep the lock and look again
            if not (leftovers := _leftovers(work)):
                return True
            if orders.stop or work.child.returncode < 0:  # a shell does not pass a signal on
                send_signal(leftovers - asked, signal.SIGTERM)
                asked |= leftovers
        if orders.have_run_out():
            return False
        time.sleep(max(min(LEFTOVERS_S, orders.until - uptime()), 0))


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
        work = Work()
        work.child = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            preexec_fn=libc.die_with_parent if work.adopts else None,
        )
    except OSError as error:
        return _fail(f"{command[0]}: {error.strerror}")
    if not WINDOWS:
        os.setpgid(0, 0)  # out of reach of Ctrl-Z, and of a kill of the caller's group
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # or a message could stop this process
    has_ended = False
    try:
        orders.follow()
        has_ended = _wait(work, orders)
    finally:  # after an error here too, since `kvstore lock` then releases the lock
        if not has_ended:
            work.end(grace_s)
    if not has_ended:
        return _fail("the command was ended, because its lock is lost")
    if code := work.child.returncode:
        return _fail(child.failure(code), code if code > 0 else EXIT_BY_SIGNAL - code)
    return 0


if __name__ == "__main__":
    hide_passwords()
    sys.exit(_keep(sys.argv[2:], float(sys.argv[1])))
