"""Runs one control plane program, or a copy of the program under test, as a subprocess."""

import contextlib
import signal
from collections import deque
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from kvstore.cluster.kubernetes.programs import ControlPlaneError
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.process_group import ProcessGroup

LOG_TAIL_LINES: Final = 10


class Component:
    """One program with its children. It keeps no data, so it is always ended by SIGKILL.

    Attributes:
        process: the `subprocess.Popen` of its latest start.
    """

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        log_path: Path,
        environment: Mapping[str, str] | None = None,
        *,
        _under_test: bool = False,
    ) -> None:
        self.name = name
        self.command = list(command)
        self.log_path = log_path
        self.process: ProcessGroup | None = None
        self._environment = dict(environment or {})
        self._under_test = _under_test

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        """Start the program, unless it is running. Raises ControlPlaneError."""
        try:
            if not self.running:
                variables = child_environment(self._environment, under_test=self._under_test)
                self.process = ProcessGroup(self.command, self.log_path, variables)
        except OSError as error:
            raise ControlPlaneError(f"cannot run {self.command[0]}: {error}") from None

    def signal(self, number: signal.Signals) -> None:
        if self.process is not None:
            self.process.send_signal(number)

    def kill(self) -> None:
        if self.process is not None:
            self.process.send_signal(signal.SIGKILL)
            self.process.wait()

    def log_tail(self) -> str:
        """Return the log's path and its last lines."""
        lines: Sequence[str] = ()
        with contextlib.suppress(OSError), self.log_path.open(errors="replace") as log:
            lines = deque(log, LOG_TAIL_LINES)
        return "  ".join([f"last lines of {self.log_path}:\n", *lines]).rstrip()
