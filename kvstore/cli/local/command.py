"""Runs the user's command for ``kvstore local -- COMMAND``.

The command stays in the launcher's process group, so it has the terminal as if the shell had
started it. Each signal must reach it once, because a second Ctrl-C makes pytest and others skip
their cleanup. Ctrl-C goes to the whole group, whereas ``kill PID`` goes to the launcher alone, and
a signal handler cannot tell the two apart. So an idle process in the group serves as a *witness*:
if the same signal is pending there, the command has got that too. Each signal has its own witness,
because several signals may arrive before the first is handled.

Where its descendants cannot be listed and it needs no terminal, the command gets a process group of
its own instead, through which they can be ended.
"""

import errno
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvstore.cli.local.description import Description, own_login
from kvstore.cluster.processes.program import connect
from kvstore.system import process_table
from kvstore.system.inherited import stream_for_child
from kvstore.system.stop_signals import blocking, on_signals

EXIT_CANNOT_RUN: Final = 126
EXIT_NOT_FOUND: Final = 127
"""The exit codes of shells for the same mistakes."""
_WITNESS: Final = "import os, signal; os.read(0, 1); print(*map(int, signal.sigpending()))"
"""Prints the signals that it has got, once its input ends."""


def handled_signals() -> list[int]:
    """Return the signals to pass on. Ignored ones stay ignored, and the command inherits that."""
    names = ("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2")
    numbers = [signal.Signals[name] for name in names]
    return [number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN]


def _search_path() -> str:
    """Return PATH, extended so that it has ``kvstore`` even if our environment is not active."""
    path = os.environ.get("PATH", os.defpath)
    scripts = Path(sys.executable).parent
    is_needed = not shutil.which("kvstore", path=path) and (scripts / "kvstore").exists()
    return f"{path}{os.pathsep}{scripts}" if is_needed else path


def require_runnable(program: str) -> None:
    """Raise the OSError that starting a program would, before a cluster is started for nothing."""
    if not shutil.which(program, path=_search_path()):
        number = errno.EACCES if os.sep in program and os.path.exists(program) else errno.ENOENT
        raise OSError(number, os.strerror(number))


def run_command(words: Sequence[str], cluster: Description, note_pid: Callable[[int], None]) -> int:
    """Run a command on a cluster, and return its code as `subprocess` does. Raises OSError."""
    login = {name: os.environ[name] for name in own_login()}
    more = cluster.variables | login | {"PATH": _search_path()}
    command, environment = connect(words, cluster.addresses, more)
    needs_group = not process_table.is_available() and not _has_controlling_terminal()
    relay = _SignalRelay(has_own_group=needs_group)
    try:
        with on_signals(relay.pass_on, handled_signals()):
            # Other descriptors are the caller's gift to the command, such as make's job server.
            process = subprocess.Popen(
                command,
                stdin=stream_for_child(0),
                stdout=stream_for_child(1),
                stderr=stream_for_child(2),
                env=environment,
                close_fds=False,
                process_group=0 if needs_group else None,
            )
            note_pid(process.pid)
            relay.attach(process)
            code = process.wait()
            relay.end_orphans()
            note_pid(0)
            return code
    finally:
        relay.close()


def offspring(command: int) -> list[int]:
    """Return the descendants of a command that is about to be signalled, or else warn."""
    try:
        return process_table.descendants(command)
    except OSError as error:
        text = f"kvstore local: cannot list the command's children, so some may run on: {error}\n"
        with suppress(OSError):  # the terminal may be gone
            os.write(2, os.fsencode(text))
        return []


def _has_controlling_terminal() -> bool:
    try:
        os.close(os.open(os.ctermid(), os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


class _SignalRelay:
    def __init__(self, *, has_own_group: bool) -> None:
        self._has_own_group = has_own_group
        self._witnesses = {number: _start_witness() for number in handled_signals()}
        self._process: subprocess.Popen[bytes] | None = None
        self._early_signals: list[int] = []
        self._descendants: dict[int, list[int]] = {}
        """A signal that was passed on -> the command's descendants then, or its negated group."""

    def attach(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process
        for number in self._early_signals:
            process.send_signal(number)

    def pass_on(self, number: int) -> None:
        witness = self._witnesses[number]
        self._witnesses[number] = _start_witness()
        was_for_group = b"%d" % number in witness.communicate()[0].split()
        if self._process is None:
            self._early_signals.append(number)
            return
        pid = self._process.pid
        with suppress(ProcessLookupError, PermissionError):  # macOS refuses a group of zombies
            if was_for_group and self._has_own_group:
                os.killpg(pid, number)
            elif not was_for_group or os.getpgid(pid) != os.getpgrp():
                children = [-pid] if self._has_own_group else offspring(pid)
                self._descendants[number] = children
                self._process.send_signal(number)

    def end_orphans(self) -> None:
        """End the children of a command that a signal has killed outright, as it does ``sh -c``."""
        assert self._process is not None
        for pid in self._descendants.get(-self._process.returncode, ()):
            with suppress(OSError):
                os.kill(pid, signal.SIGTERM)

    def close(self) -> None:
        for witness in self._witnesses.values():
            witness.communicate()


def _start_witness() -> subprocess.Popen[bytes]:
    # The process inherits the mask, so the signals are blocked from its first instruction on.
    with blocking(handled_signals()):
        return subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _WITNESS],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
