"""One process of the user's program or of a shell command, with its output and exits."""

import asyncio
import contextlib
import re
import signal
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, cast

from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Exit, Line
from kvstore.nemesis import interrupts
from kvstore.testing.chaos import supervisor
from kvstore.testing.chaos.output import Panics

MAX_LINES: Final = 100_000
"""How many of each process's newest output lines are kept in memory for the report."""
LINE_BYTES: Final = 4096
"""The length at which the report truncates a line. The log file has it in full."""
LOG_BYTES: Final = 100 * 1024 * 1024
"""The size at which a process's log file stops growing."""
MAX_NOT_FOUND: Final = 20
"""After this many "command not found" lines, chaos stops waiting for the program's first call."""
_NOT_FOUND: Final = re.compile(rb"(?:\d|sh): (\S+): (?:command )?not found$")
"""Matches a shell's "not found" message, but not a server's "error: not found"."""
_LINES_AT_ONCE: Final = 2000
"""Most lines kept from one pipe read, so that a flood of output cannot delay the faults."""
HURRIED_GRACE_S: Final = 1.0
"""Time between SIGTERM and SIGKILL after an interrupt, since CI soon kills the whole job."""
OUTPUT_LAG_NS: Final = NS_PER_S // 4
"""How long after a process's exit its last output may still arrive."""
_DRAIN_S: Final = 1.0
_POLL_S: Final = 0.1
_SUPERVISOR: Final = (sys.executable, "-P", "-m", "kvstore.testing.chaos.supervisor")


class CannotStart(Exception):
    """The system refused to run a command. The text says why."""


class Copy:
    """A command that may be restarted, with the output and exits of all its runs.

    Attributes:
        lines: the number of output lines, including the lines that `output` has dropped.
        panics: the recovered Go panics in the output.
        crashed: a fault has killed its present or last start.
        kills: the times of the exits that a fault has caused.
        pid: the pid of the command's supervisor, or 0.
    """

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        log: Path,
        now: Callable[[], int],
    ) -> None:
        self.name = name
        self.log = log
        self.output: deque[Line] = deque(maxlen=MAX_LINES)
        self.exits: list[Exit] = []
        self.kills: list[int] = []
        self.panics = Panics()
        self.lines = self.logged_bytes = self.pid = 0
        self.running = self.crashed = False
        self._command = command
        self._environment = environment
        self._now = now
        self._control: socket.socket | None = None
        self._pipes: _Pipes | None = None

    async def run(self) -> int:
        """Start the command and return its exit code. Its daemons live until `stop`.

        Raises CannotStart.
        """
        await self.stop()
        loop = asyncio.get_running_loop()
        control, theirs = socket.socketpair()
        control.setblocking(False)
        self._control = control
        self.running = True
        self.crashed = False
        try:
            with theirs:
                process, self._pipes = await loop.subprocess_exec(
                    lambda: _Pipes(self),
                    *_SUPERVISOR,
                    *self._command,
                    stdin=theirs.fileno(),
                    stdout=subprocess.PIPE,
                    stderr=subprocess.PIPE,
                    env=self._environment,
                    start_new_session=True,  # Ctrl-C reaches only us
                )
            self.pid = process.get_pid()
            kind, _, rest = (await loop.sock_recv(control, 1024)).decode().strip().partition(" ")
        except OSError as error:
            raise CannotStart(f"cannot run {self._command[0]}: {error}") from None
        finally:
            self.running = False
        if kind != "exit":
            hint = "; a script needs a #! line" if "format" in rest else ""
            raise CannotStart(f"cannot run {self._command[0]}: {rest or 'it was killed'}{hint}")
        code = int(rest)
        self.crashed &= code in (-signal.SIGKILL, 128 + signal.SIGKILL)
        text = "was killed by kill-copy" if self.crashed else _ending(code)
        self.exits.append(Exit(self._now(), text, failed=code != 0 and not self.crashed))
        if self.crashed:
            self.kills.append(self.exits[-1].time)
        return code

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the command and its descendants. Any thread may call this."""
        with contextlib.suppress(OSError):
            if (control := self._control) is not None:
                control.send(bytes([number]))

    def crash(self) -> None:
        """Kill the command and its descendants as a fault. Any thread may call this."""
        self.crashed = True
        self.signal(signal.SIGSTOP)  # or a shell could go on while its children are killed
        self.signal(signal.SIGKILL)

    async def stop(self) -> None:
        """End the command and all that it has started. `run` must not be in progress."""
        if self._control is not None:
            self._control.close()
            self._control = None
        if self._pipes is not None:
            await self._pipes.close()
            self._pipes = None
            self.pid = 0

    def last_output(self) -> Sequence[Line]:
        """Return the output of the last start that ran to its end, or all if that has none."""
        began = self.exits[-2].time + OUTPUT_LAG_NS if self.exits[1:] else 0
        ended = self.exits[-1].time + OUTPUT_LAG_NS if self.exits else 0
        return [line for line in self.output if began < line.time <= ended] or self.output

    def not_found(self) -> list[bytes]:
        """Return the commands that the shell reported as not found in the latest output."""
        output = self.output
        last = (output[-n].text for n in range(min(len(output), 5 * MAX_NOT_FOUND), 0, -1))
        matches = (_NOT_FOUND.search(line[-200:]) for line in last if isinstance(line, bytes))
        return [each[1] for each in matches if each]

    def write(self, data: bytes, lines: Sequence[bytes], *, stderr: bool) -> None:
        """Record output, and the lines that it completes."""
        if self.logged_bytes < LOG_BYTES:
            with contextlib.suppress(OSError), self.log.open("ab") as log:
                log.write(data)
        self.logged_bytes += len(data)
        self.lines += len(lines)
        now = self._now()
        self.panics.read(lines, now)
        self.output.extend(Line(now, line[:LINE_BYTES], stderr) for line in lines[-_LINES_AT_ONCE:])


class _Pipes(asyncio.SubprocessProtocol):
    def __init__(self, copy: Copy) -> None:
        self._copy = copy
        self._unfinished = {1: b"", 2: b""}
        self._exited = asyncio.Event()
        self._drained = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.SubprocessTransport, transport)

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        *lines, rest = (self._unfinished[fd] + data).split(b"\n")
        self._unfinished[fd] = rest[:LINE_BYTES]
        self._copy.write(data, lines, stderr=fd == 2)

    def pipe_connection_lost(self, fd: int, exc: Exception | None) -> None:
        if rest := self._unfinished.pop(fd):
            self._copy.write(b"", [rest], stderr=fd == 2)

    def process_exited(self) -> None:
        self._exited.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._drained.set()

    async def close(self) -> None:
        while not (self._exited.is_set() or interrupts.received()):
            await self._exit_within(_POLL_S)
        await self._exit_within(HURRIED_GRACE_S)
        if not self._exited.is_set():
            with contextlib.suppress(ProcessLookupError):
                self._transport.send_signal(supervisor.HURRY)
        await self._exited.wait()
        with contextlib.suppress(TimeoutError):  # a daemon that escaped may hold the pipes
            await asyncio.wait_for(self._drained.wait(), _DRAIN_S)
        self._transport.close()

    async def _exit_within(self, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._exited.wait(), seconds)


def _ending(code: int) -> str:
    if code >= 0:
        return f"exited with code {code}"
    return f"was killed by signal {-code} ({signal.strsignal(-code)})"
