"""Kills process groups, unmounts and deletes when this process ends, even by SIGKILL.

The work is done by a child process, which runs this file as a script and so may import only the
standard library. After each change it gets the whole list through a pipe, as one line of JSON.
"""

import contextlib
import json
import os
import select
import shutil
import signal
import sys
import threading
import time
from typing import Any, Final

_POLL_S: Final = 0.2
_DELETE_ATTEMPTS: Final = 25
_SETTLE_S: Final = 1.0
"""Time for a command that the parent had started, such as mount, to finish."""

Target = int | str | tuple[str, ...]
"""A process group to kill, the absolute path of a directory to delete, or a command to run."""


class _Watchdog:
    """The parent's side of the pipe."""

    def __init__(self) -> None:
        self._reset()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._lock = threading.RLock()
        self._targets: dict[Target, None] = {}
        self._pipe: int | None = None

    def add(self, target: Target) -> None:
        """Register a target. Commands run after the kills, the newest first."""
        with self._lock:
            self._targets[target] = None
            self._send()

    def discard(self, target: Target) -> None:
        with self._lock:
            if target in self._targets:
                del self._targets[target]
                self._send()

    def _send(self) -> None:
        line = json.dumps(list(self._targets)).encode() + b"\n"
        if self._pipe is None:
            self._pipe = _spawn()
        try:
            _write(self._pipe, line)
        except BrokenPipeError:  # the watchdog itself was killed
            broken, self._pipe = self._pipe, _spawn()
            os.close(broken)
            _write(self._pipe, line)


def _write(pipe: int, data: bytes) -> None:
    while data:
        data = data[os.write(pipe, data) :]


def _spawn() -> int:
    """Start the watchdog in its own process group, safe from our signals; return its pipe."""
    reader, writer = os.pipe()
    try:
        os.posix_spawn(
            sys.executable,
            [sys.executable, "-I", "-S", __file__, str(os.getpid())],
            os.environ,
            file_actions=[
                (os.POSIX_SPAWN_DUP2, reader, 0),
                (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                (os.POSIX_SPAWN_DUP2, 1, 2),
            ],
            setpgroup=0,
            setsigmask=(signal.SIGHUP, signal.SIGINT, signal.SIGTERM),
        )
    except OSError:
        os.close(writer)
        raise
    finally:
        os.close(reader)
    return writer


def _wait_for_exit(parent: int) -> list[Any]:
    """Return the last complete list that the parent sent before it ended."""
    last = b"[]"
    partial = b""
    while True:
        orphaned = os.getppid() != parent  # a fork of the parent may keep the pipe open
        if select.select([0], [], [], 0 if orphaned else _POLL_S)[0]:
            if not (data := os.read(0, 65536)):
                break
            *_, last, partial = last, *(partial + data).split(b"\n")
        elif orphaned:
            break
    return list(json.loads(last))


def _clean_up(targets: list[Any]) -> None:
    for target in targets:
        if isinstance(target, int):
            with contextlib.suppress(OSError):
                os.killpg(target, signal.SIGKILL)
    if commands := [target for target in targets if isinstance(target, list)]:
        time.sleep(_SETTLE_S)
    for command in reversed(commands):
        with contextlib.suppress(OSError):
            os.waitpid(os.posix_spawnp(command[0], command, os.environ), 0)
    directories = [target for target in targets if isinstance(target, str)]
    for _ in range(_DELETE_ATTEMPTS):  # a killed process may still finish creating a file
        if not any(map(os.path.exists, directories)):
            return
        for directory in directories:
            shutil.rmtree(directory, ignore_errors=True)
        time.sleep(_POLL_S)


WATCHDOG: Final = _Watchdog()

if __name__ == "__main__":
    _clean_up(_wait_for_exit(int(sys.argv[1])))
