"""Server processes on this machine: start, kill and pause them, and wait until they serve.

A `Member` is one process with a fixed address and its own directory, so it can be restarted with
its data. By default the program is this package's server. Any other that accepts etcd's flags works
too.
"""

import contextlib
import functools
import itertools
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.process_group import ProcessGroup
from kvstore.system.clock import monotonic
from kvstore.system.inherited import keep_exit_codes
from kvstore.system.libc import remove_lmdb_semaphores
from kvstore.system.ports import require_free

PROGRAM: Final = (sys.executable, "-P", "-m", "kvstore", "server")
"""The default server command. -P keeps a ``raft.py`` in the working directory from hiding ours."""
START_S: Final = 30.0
"""How long to wait for a member to start serving."""
STOP_S: Final = 20.0
"""How long to wait for a process to exit after a signal."""
DETACHED_ADVICE: Final = (
    "its wrapper runs the server outside its process group. Start the server with exec, not as a"
    " daemon or in docker"
)
POLL_S: Final = 0.02
LOG_TAIL_LINES: Final = 25
_PORTS: Final = range(12000, 32000)
"""Ports for members. They are below the ephemeral range, so none is taken during a restart."""
PORTS_OF_A_PROCESS: Final = 400


class NotInTime(AssertionError):
    """A wait has timed out. The message says what was awaited."""


class MemberEnded(AssertionError):
    """A member has exited unexpectedly. The message includes the last lines of its log."""


def never() -> bool:
    return False


def wait_until[T](
    condition: Callable[[], T | None], timeout_s: float, what: str, poll_s: float = POLL_S
) -> T:
    """Poll until `condition` returns neither None nor False, and return that value.

    Raises NotInTime after `timeout_s`, with `what` in its message.
    """
    deadline = monotonic() + timeout_s
    while True:
        result = condition()
        if result is not None and result is not False:
            return result
        if monotonic() >= deadline:
            raise NotInTime(f"not within {timeout_s:.0f} s: {what}")
        time.sleep(poll_s)


def run_within(
    command: Sequence[str], timeout_s: float, environment: Mapping[str, str], stdin: str = ""
) -> subprocess.CompletedProcess[str]:
    """Like `subprocess.run`, whose own timeout never ends while a test has frozen time.

    Raises subprocess.TimeoutExpired.
    """
    keep_exit_codes()
    new_file = partial(tempfile.TemporaryFile, "w+", errors="replace")
    with new_file() as source, new_file() as output, new_file() as errors:
        source.write(stdin)
        source.seek(0)
        process = subprocess.Popen(
            command, stdin=source, stdout=output, stderr=errors, env=environment
        )
        try:
            code = wait_until(process.poll, timeout_s, "the command ends")
        except NotInTime:
            raise subprocess.TimeoutExpired(command, timeout_s) from None
        finally:
            process.kill()
            process.wait()
        output.seek(0)
        errors.seek(0)
        return subprocess.CompletedProcess(command, code, output.read(), errors.read())


def free_ports(count: int) -> list[int]:
    """Return different free ports of 127.0.0.1, outside the range of outgoing connections.

    They come from a block that this process has reserved. So tests that run at the same time never
    get the same port, not even while its member is down.
    """
    ports = []
    for port in itertools.islice(_port_block(), PORTS_OF_A_PROCESS - 1):
        try:
            require_free("127.0.0.1", port)
        except OSError:
            continue
        ports.append(port)
        if len(ports) == count:
            return ports
    raise OSError(f"fewer than {count} free ports on 127.0.0.1")


@functools.cache
def _port_block() -> Iterator[int]:
    """Reserve a block of ports until this process ends, and cycle through it forever."""
    for first in _PORTS[::PORTS_OF_A_PROCESS]:
        with socket.socket() as reservation:
            try:
                reservation.bind(("127.0.0.1", first))
            except OSError:
                continue
            reservation.detach()  # stays bound, so no other process takes the same block
        return itertools.cycle(range(first + 1, first + PORTS_OF_A_PROCESS))
    raise OSError(f"all shares of the ports {_PORTS[0]} to {_PORTS[-1]} are claimed")


class Place(NamedTuple):
    """A member's host and ports.

    Attributes:
        host: the address on which it listens and is dialed.
        client_port, peer_port: the ports on which the process listens.
        advertised_port: the peer port that it announces to the others (a proxy's, or its own).
        dialed_port: the client port that clients dial (a proxy's, or its own).
        inside: the command prefix that starts it in its network namespace, if any.
    """

    host: str
    client_port: int
    peer_port: int
    advertised_port: int
    dialed_port: int
    inside: tuple[str, ...] = ()


@dataclass(slots=True)
class Member:
    """One member: its fixed address and files, and its process if there is one.

    Attributes:
        environment: extra variables for its process. It inherits only tuning ``ETCD_*`` variables.
        program: the command that starts it, if it is not the cluster's; see `Cluster`.
        joins: ``--initial-cluster`` if it joined a running cluster, else "".
        learner, removed: its state in the cluster; a removed member keeps its number.
    """

    name: str
    place: Place
    data_dir: Path
    log_path: Path
    environment: dict[str, str] = field(default_factory=dict)
    program: tuple[str, ...] = ()
    joins: str = ""
    learner: bool = False
    removed: bool = False
    process: subprocess.Popen[bytes] | None = field(default=None, repr=False)
    _paused: bool = field(default=False, init=False, repr=False)
    _pass_fds: Sequence[int] = field(default=(), init=False, repr=False)

    @property
    def endpoint(self) -> str:
        """``host:port``, as clients dial it."""
        return f"{self.place.host}:{self.place.dialed_port}"

    @property
    def own_endpoint(self) -> str:
        """``host:port`` where the process itself listens for clients."""
        return f"{self.place.host}:{self.place.client_port}"

    @property
    def peer_url(self) -> str:
        """The peer URL that the others dial."""
        return f"http://{self.place.host}:{self.place.advertised_port}"

    @property
    def running(self) -> bool:
        """Whether the process was started and has not ended; a paused one counts as running."""
        return self.process is not None and self.process.poll() is None

    @property
    def active(self) -> bool:
        """Whether the process is running and not paused."""
        return self.running and not self._paused

    def log_tail(self) -> str:
        """Return the last lines that this member printed."""
        if not self.log_path.exists():
            return ""
        lines = self.log_path.read_text(errors="replace").splitlines()
        return "\n".join(lines[-LOG_TAIL_LINES:])

    def start(self, command: Sequence[str]) -> int:
        """Start the process and return its pid at once. Raises RuntimeError if one is running."""
        if self.running:
            raise RuntimeError(f"{self.name} is running already")
        environment = child_environment(self.environment)
        self.process = ProcessGroup(command, self.log_path, environment, self._pass_fds)
        self._paused = False
        return self.process.pid

    def signal(self, number: int) -> None:
        """Send a signal. Raises RuntimeError if no process is running."""
        if self.process is None or self.process.poll() is not None:
            raise RuntimeError(f"{self.name} is not running")
        self.process.send_signal(number)
        if number in (signal.SIGSTOP, signal.SIGCONT):
            self._paused = number == signal.SIGSTOP

    def wait_exit(self, timeout_s: float = STOP_S) -> int:
        """Wait until the process ends and return its exit code. Raises NotInTime."""
        assert self.process is not None, f"{self.name} was never started"
        try:
            code = self.process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            why = "" if self.process.returncode is None else f": {DETACHED_ADVICE}"
            raise NotInTime(f"{self.name} is still running after {timeout_s} s{why}") from None
        remove_lmdb_semaphores(self.data_dir)
        return code

    def kill(self) -> None:
        """Kill the process if it is running, and wait for its end. It may be ending by itself."""
        if self.process is not None:
            with contextlib.suppress(RuntimeError):
                self.signal(signal.SIGKILL)
            self.wait_exit()
