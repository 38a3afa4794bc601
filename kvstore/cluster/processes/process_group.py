"""Runs a command and its children as one unit, which never outlives the calling process.

A server may run behind a wrapper script, so signals go to a whole process group, and on Linux to
the groups that its descendants have opened, as ``timeout`` does. The group has ended once nothing
holds its log open. A lock on the log shows that; signal 0 would not, because it also finds zombies,
which many containers never reap.
"""

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from kvstore.cluster.processes.watchdog import WATCHDOG
from kvstore.system import process_table
from kvstore.system.clock import monotonic
from kvstore.system.inherited import keep_exit_codes
from kvstore.system.posix import fcntl

_PLACEHOLDER: Final = ("/bin/sh", "-c", "read _")
"""A dummy group leader, so that the watchdog learns the group's id before the command starts."""
_POLL_S: Final = 0.005


class ProcessGroup(subprocess.Popen[bytes]):
    """A `Popen` whose signals and waits cover the command's children."""

    def __init__(
        self,
        command: Sequence[str],
        log_path: Path,
        env: Mapping[str, str],
        pass_fds: Sequence[int] = (),
    ) -> None:
        """Start the command with its output appended to a log. Raises OSError."""
        self._log_path = log_path.absolute()
        self._ended = False
        self._poll_lock = threading.RLock()
        keep_exit_codes()
        with (
            log_path.open("ab") as log,
            subprocess.Popen(_PLACEHOLDER, stdin=subprocess.PIPE, process_group=0) as placeholder,
        ):
            fcntl.flock(log, fcntl.LOCK_SH)
            self._group = placeholder.pid
            self._groups = {self._group}
            self._may_be_wrapper = command[0] != sys.executable or "-m" not in command
            WATCHDOG.add(self._group)
            try:
                super().__init__(
                    command,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    env=env,
                    pass_fds=pass_fds,
                    process_group=self._group,
                )
            except Exception:
                WATCHDOG.discard(self._group)
                raise
            finally:
                placeholder.kill()

    def poll(self) -> int | None:
        with self._poll_lock:
            if not self._ended and super().poll() is not None and not self._log_is_open():
                self._signal_group(signal.SIGKILL)  # for children that closed the log
                for group in self._groups:
                    WATCHDOG.discard(group)  # the id may be reused from now on
                self._ended = True
            return self.returncode if self._ended else None

    def wait(self, timeout: float | None = None) -> int:
        began = monotonic()
        while (code := self.poll()) is None:
            if timeout is not None and monotonic() - began >= timeout:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(_POLL_S)
        return code

    def send_signal(self, sig: int) -> None:
        with self._poll_lock:
            if self.poll() is None:
                self._find_groups()
                self._signal_group(sig)

    def _find_groups(self) -> None:
        if self._may_be_wrapper and self.returncode is None:  # the search takes milliseconds
            try:
                descendants = process_table.descendants(self.pid)
            except OSError:
                return  # a group that is missed holds the log open, so it does not count as ended
            for pid in descendants:
                with contextlib.suppress(ProcessLookupError):
                    if (group := os.getpgid(pid)) not in (*self._groups, os.getpgrp()):
                        self._groups.add(group)
                        WATCHDOG.add(group)

    def _signal_group(self, number: int) -> None:
        for group in self._groups:
            # macOS raises EPERM if the group has only zombies.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(group, number)

    def _log_is_open(self) -> bool:
        try:
            with contextlib.suppress(FileNotFoundError), self._log_path.open("r+b") as log:
                fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False
