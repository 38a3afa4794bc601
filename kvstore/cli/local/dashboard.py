"""The dashboard of ``kvstore local``: a ``kvstore ui`` process that ends with it.

The socket is opened here, so the members can link to it and its address can be printed before the
process is ready. The token goes through a pipe, because other users can read command lines.
"""

import contextlib
import os
import secrets
import socket
import subprocess
import sys
from typing import Final

from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.ports import HOST
from kvstore.cluster.credentials.security import ROOT
from kvstore.cluster.processes.environment import child_environment
from kvstore.server.observability.welcome import DASHBOARD_VARIABLE
from kvstore.system.ports import require_free

LOG_FILE: Final = "dashboard.log"
STOP_S: Final = 3.0
"""How long the dashboard gets after SIGTERM to delete its probe keys."""


class LocalDashboard:
    """The dashboard's process. Its port opens at once, and is served after `start`."""

    def __init__(self, cluster: LocalCluster, port: int, *, faults: bool) -> None:
        """Raises OSError if the port is in use. With `faults`, the dashboard can inject faults."""
        self._cluster = cluster
        self._faults = faults
        self._socket = _listen(cluster, port)
        self._url = f"http://{HOST}:{self._socket.getsockname()[1]}/"
        self._process: subprocess.Popen[bytes] | None = None
        for member in cluster.members:
            member.environment[DASHBOARD_VARIABLE] = self._url

    def start(self) -> str:
        """Start the process; return the address to open."""
        cluster = self._cluster
        token = secrets.token_urlsafe(24)
        # A short timeout shows faults promptly, but an overloaded member may seem to be down.
        command = [sys.executable, "-P", "-m", "kvstore", "ui", "--write", "--dial-timeout=1s"]
        command += [f"--endpoints={','.join(cluster.client_urls)}"]
        command += [f"--inherit={self._socket.fileno()}"]
        command += [f"--data-dir={cluster.directory}"] if self._faults else []
        environment = {"PYTHONPATH": os.pathsep.join(sys.path)}
        for variable in cluster.folder.client_variables(ROOT) if cluster.folder else ():
            name, _, value = variable.partition("=")
            environment[f"ETCDCTL_{name}"] = value
        if cluster.login:
            environment["ETCDCTL_USER"] = cluster.login
        with self._socket, (cluster.directory / LOG_FILE).open("wb") as log:
            self._process = subprocess.Popen(
                command,
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=child_environment(environment),
                pass_fds=[self._socket.fileno()],
                process_group=0,
            )
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # `report_end` reports the exit
            self._process.stdin.write(f"{token}\n".encode())
        return f"{self._url}?token={token}"

    def report_end(self) -> str:
        """Return a message once, if the process has ended by itself."""
        if self._process is None or self._process.poll() is None:
            return ""
        self.close()
        log = self._cluster.directory / LOG_FILE
        return f"The dashboard has ended (see {log}). kvstore ui starts another.\n"

    def close(self) -> None:
        self._socket.close()
        if (process := self._process) is None:
            return
        self._process = None
        with process:  # closes the pipe, and waits
            process.terminate()
            try:
                process.wait(STOP_S)
            except subprocess.TimeoutExpired:
                process.kill()


def _listen(cluster: LocalCluster, port: int) -> socket.socket:
    """Open the port, or a free one that no member will need."""
    needed = {p for m in cluster.members for p in (m.place.client_port, m.place.peer_port)}
    if port in needed:
        raise OSError(f"--ui-port {port}: a member needs this port")
    with contextlib.ExitStack() as occupied:
        for each in needed:
            with contextlib.suppress(OSError):
                occupied.enter_context(socket.create_server((HOST, each)))
        try:
            require_free(HOST, port)
            return socket.create_server((HOST, port))
        except OSError as error:
            raise OSError(f"--ui-port {port}: {os.strerror(error.errno or 0)}") from None
