"""Starts members by forking a process that has already imported the server.

Nearly all of a real start is imports. A forked member is otherwise the same: it is a child of this
process, in a process group of its own, so signals, exit codes and the watchdog work unchanged.
Whatever a fork could not imitate gets a real start: another program, a wrapper, variables that the
interpreter reads, changed resource limits, or a system other than Linux.
"""

import contextlib
import ctypes
import inspect
import itertools
import json
import os
import resource
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import PROGRAM, START_S
from kvstore.cluster.processes.process_group import ProcessGroup

SERVERS = 2
"""A fork keeps its parent's seed for hashing. With only one seed, no test would notice that the
members' state depends on the order of a set."""
_READ_AT_START = ("PYTHON", "LD_", "MALLOC_", "PROTOCOL_BUFFERS_", "LANG", "LC_", "TZ")
_LIMITS = (resource.RLIMIT_NOFILE, resource.RLIMIT_FSIZE, resource.RLIMIT_AS, resource.RLIMIT_NPROC)
_PR_SET_CHILD_SUBREAPER = 36


def _inherited(environment: Mapping[str, str]) -> object:
    """Return what a member gets from its fork server and cannot change afterwards."""
    variables = {k: v for k, v in environment.items() if k.startswith(_READ_AT_START)}
    return variables, [resource.getrlimit(limit) for limit in _LIMITS], os.getpid(), os.geteuid()


@contextlib.contextmanager
def _adopting_orphans() -> Iterator[None]:
    """Adopt orphans only for a moment: this process would never reap those of other tests."""
    prctl = ctypes.CDLL(None).prctl
    prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


class _ForkServer:
    """This side of a running `tests.harness.fork_server`."""

    def __init__(self) -> None:
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._socket.settimeout(START_S)
        script = Path(__file__).with_name("fork_server.py")
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", script, str(theirs.fileno())],
                stdin=subprocess.DEVNULL,
                env=child_environment(),
                pass_fds=[theirs.fileno()],
                process_group=0,
            )

    def fork(self, request: dict[str, Any], descriptors: Sequence[int]) -> int:
        """Return the pid of a new child of this process. Raises OSError."""
        with _adopting_orphans():
            socket.send_fds(self._socket, [json.dumps(request).encode()], descriptors)
            pid = int(self._socket.recv(32) or 0)
        if not pid:
            raise OSError("the fork server could not start a member; see its standard error")
        return pid

    def close(self) -> None:
        self._socket.close()
        self._process.kill()
        self._process.wait()


class Launcher:
    """Stands in for `ProcessGroup`. Its fork servers start when they are first needed."""

    def __init__(self) -> None:
        self._inherited = _inherited(os.environ)
        self._servers: list[_ForkServer] = []
        self._starts = itertools.count()
        self._lock = threading.Lock()
        self.enabled = sys.platform == "linux"

    def __call__(
        self,
        command: Sequence[str],
        log_path: Path,
        env: Mapping[str, str],
        pass_fds: Sequence[int] = (),
    ) -> ProcessGroup:
        if (
            self.enabled
            and not pass_fds
            and tuple(command[: len(PROGRAM)]) == PROGRAM
            and _inherited(env) == _inherited(os.environ) == self._inherited
        ):
            return ForkedGroup(self, command, log_path, env)
        return ProcessGroup(command, log_path, env, pass_fds)

    def fork(self, request: dict[str, Any], descriptors: Sequence[int]) -> int:
        """Start a member, from the fork servers in rotation, and return its pid."""
        with self._lock:
            self._servers = self._servers or [_ForkServer() for _ in range(SERVERS)]
            try:
                return self._servers[next(self._starts) % SERVERS].fork(request, descriptors)
            except BaseException:
                self.close()  # a late response would be mistaken for the next request's
                raise

    def close(self) -> None:
        """End the fork servers. Members that they started keep running."""
        while self._servers:
            self._servers.pop().close()


_SPAWN_PARAMETERS = inspect.signature(subprocess.Popen._execute_child)  # type: ignore[attr-defined]


class ForkedGroup(ProcessGroup):
    """A `ProcessGroup` whose process comes from a launcher."""

    def __init__(self, launcher: Launcher, *arguments: Any) -> None:
        self._launcher = launcher
        super().__init__(*arguments)

    def _execute_child(self, *arguments: Any) -> None:
        """Replace the one step of `Popen` that creates the process."""
        given = _SPAWN_PARAMETERS.bind(self, *arguments).arguments
        request = {
            "arguments": [os.fspath(word) for word in given["args"][len(PROGRAM) - 1 :]],
            "environment": dict(given["env"]),
            "directory": os.getcwd(),
            "group": given["process_group"],
        }
        try:
            streams = [given["p2cread"], given["c2pwrite"], given["errwrite"]]
            self.pid = self._launcher.fork(request, streams)
            self._child_created = True
        finally:
            os.close(self._devnull)  # type: ignore[attr-defined]
            self._closed_child_pipe_fds = True
