"""Runs the supervisor as a second process, for ``--detach`` and for ``-- COMMAND``.

The user's process is the *launcher*. It starts the same command line again, in a session of its
own, so that neither Ctrl-C nor Ctrl-Z reaches the cluster. The two share a socket:

1. The supervisor prints on the launcher's output while it starts. If it fails, it exits.
2. Once the cluster serves, the supervisor sends its `Description`.
3. With a command, the launcher sends the command's pid, and 0 when the command has ended.

The socket closes when the launcher exits, even by SIGKILL. Unless the supervisor has detached by
then, it kills any command that still runs, and stops the cluster.
"""

import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from kvstore.cli.local import questions
from kvstore.cli.local.command import offspring
from kvstore.cli.local.description import Description
from kvstore.system.inherited import stream_for_child
from kvstore.system.stop_signals import blocking

SOCKET_VARIABLE: Final = "KVSTORE_LAUNCHER_FD"
DETACHED_LOG: Final = "local.log"
"""The file in the data directory that gets the supervisor's output once it has detached."""
_STDIN = 0
_STDOUT = 1
_STDERR = 2


class SupervisorProcess:
    """The launcher's side. Leaving the ``with`` block stops the cluster, unless it is detached."""

    def __init__(self, arguments: Sequence[str], *, prints_on_stderr: bool, may_ask: bool) -> None:
        self._socket, theirs = socket.socketpair()
        variables = {SOCKET_VARIABLE: str(theirs.fileno()), "PYTHONPATH": os.pathsep.join(sys.path)}
        may_ask = may_ask and questions.has_terminal()
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", "kvstore", "local", *arguments],
                stdin=None if may_ask else subprocess.DEVNULL,
                stdout=stream_for_child(_STDERR if prints_on_stderr else _STDOUT),
                stderr=stream_for_child(_STDERR),
                env=os.environ | variables,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )
        self._is_detached = False
        self._is_needed = True
        self._reporter: threading.Thread | None = None

    def wait_until_serving(self) -> Description | None:
        """Return the cluster, or None if the supervisor has exited without one."""
        with suppress(ConnectionError), self._socket.makefile("rb") as lines:
            if (line := lines.readline()).endswith(b"\n"):
                return Description.decode(line)
        return None

    def note_command(self, pid: int) -> None:
        """Name the process that must not outlive the launcher; 0 for none."""
        with suppress(OSError):
            self._socket.sendall(b"%d\n" % pid)

    def report_early_end(self) -> None:
        """From now on, say so if the cluster ends before the ``with`` block does."""
        self._reporter = threading.Thread(target=self._report_end, name="supervisor", daemon=True)
        with blocking(signal.valid_signals()):  # they must wake the main thread
            self._reporter.start()

    def _report_end(self) -> None:
        code = self._process.wait()
        if code < 0 or self._is_needed:
            how = f"was killed by signal {-code}" if code < 0 else "has ended"
            with suppress(OSError):
                sys.stderr.write(
                    f"kvstore local: the command has lost its cluster: process {self._process.pid},"
                    f" which ran the members, {how}\n"
                )

    def detach(self) -> None:
        self._is_detached = True
        self._process.returncode = 0  # or Popen would warn that the process still runs

    def stop(self) -> None:
        """Tell the supervisor to stop. If it is stopping already, it kills the members."""
        self._process.terminate()

    @property
    def exit_code(self) -> int | None:
        return self._process.poll()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_needed = False
        self._socket.close()
        if self._reporter:
            self._reporter.join()
        elif not self._is_detached:
            self._process.wait()


class Launcher:
    """The supervisor's side. It stops this process with SIGTERM once the launcher has gone."""

    def __init__(self, descriptor: int) -> None:
        os.set_inheritable(descriptor, False)
        self._socket = socket.socket(fileno=descriptor)
        self._is_detached = False
        if signal.getsignal(signal.SIGTERM) is signal.SIG_IGN:  # the caller's wish was not for us
            signal.signal(signal.SIGTERM, signal.default_int_handler)
        threading.Thread(target=self._watch, name="launcher", daemon=True).start()

    @classmethod
    def inherited(cls) -> Self | None:
        """Return the launcher that has started this process, if one has."""
        descriptor = os.environ.pop(SOCKET_VARIABLE, "")
        return cls(int(descriptor)) if descriptor else None

    def announce(self, description: Description) -> None:
        """Say that the cluster serves. The launcher has the terminal to itself from now on."""
        _redirect(os.open(os.devnull, os.O_RDONLY), _STDIN)
        with suppress(OSError):
            self._socket.sendall(f"{description.encode()}\n".encode())

    def detach(self, data_dir: Path | None) -> None:
        """Outlive the launcher, and release its output, for whose end a pipe's reader waits."""
        self._is_detached = True
        path = data_dir / DETACHED_LOG if data_dir else os.devnull
        try:
            log = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        except OSError:
            log = os.open(os.devnull, os.O_WRONLY)
        _redirect(log, _STDOUT, _STDERR)

    def _watch(self) -> None:
        command = 0
        with suppress(OSError), self._socket.makefile("rb") as lines:
            for line in lines:
                command = int(line)
        if self._is_detached:
            return
        if command:
            # The negative number means the command's process group, if it has its own.
            for pid in (command, -command, *offspring(command)):
                with suppress(OSError):
                    os.kill(pid, signal.SIGKILL)
        os.kill(os.getpid(), signal.SIGTERM)


def _redirect(descriptor: int, *streams: int) -> None:
    for stream in streams:
        os.dup2(descriptor, stream)
    os.close(descriptor)
