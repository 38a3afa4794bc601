"""kube-apiserver, and the controller manager and scheduler if they are installed."""

from __future__ import annotations

import contextlib
import http.client
import os
import shlex
import signal
import socket
import ssl
import subprocess
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Self

from kvstore.client import Tls
from kvstore.testing.cluster import Cluster
from kvstore.testing.kube.credentials import Credentials
from kvstore.testing.kube.programs import (
    APISERVER,
    CONTROLLER_MANAGER,
    KUBECTL,
    SCHEDULER,
    ControlPlaneError,
    find,
    require,
)
from kvstore.testing.process_group import ProcessGroup
from kvstore.testing.processes import NotInTime, free_ports, wait_until

HOST: Final = "127.0.0.1"
START_S: Final = 180.0
KUBECTL_S: Final = 120.0
LOG_TAIL_LINES: Final = 10
_ASK_S: Final = 10.0
_POLL_S: Final = 0.3
"""Each poll is a TLS handshake, which takes CPU time from the starting kube-apiserver."""


class Component:
    """One program of the control plane. It keeps no data, so it is always ended by SIGKILL."""

    def __init__(self, name: str, command: Sequence[str], log_path: Path) -> None:
        self.name, self.command, self.log_path = name, list(command), log_path
        self.process: ProcessGroup | None = None

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        try:
            self.process = ProcessGroup(self.command, self.log_path, os.environ)
        except OSError as error:
            raise ControlPlaneError(f"cannot run {self.command[0]}: {error}") from None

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


def store_flags(endpoints: Sequence[str], tls: Tls | None) -> list[str]:
    """Return the flags with which kube-apiserver reaches a cluster."""
    urls = ",".join(f"{'https' if tls else 'http'}://{endpoint}" for endpoint in endpoints)
    files = {"cafile": tls.cacert, "certfile": tls.cert, "keyfile": tls.key} if tls else {}
    return [f"--etcd-servers={urls}", *(f"--etcd-{k}={path}" for k, path in files.items() if path)]


class ControlPlane:
    """Kubernetes without nodes, on 127.0.0.1. Leaving the context ends its programs.

    Attributes:
        etcd: the cluster that stores its objects.
        url: kube-apiserver's.
        kubeconfig: the path of an administrator's configuration.
        environment: the variables that lead kubectl and client libraries to it.
    """

    def __init__(
        self,
        etcd: Cluster,
        *,
        flags: Sequence[str] = (),
        controllers: bool = True,
        _store: Sequence[str] | None = None,
        _users: Sequence[str] = (),
    ) -> None:
        """Write its files into the cluster's directory. Raises ControlPlaneError.

        Args:
            flags: for kube-apiserver.
            controllers: run the controller manager and the scheduler, if they are installed.
        """
        apiserver = require(APISERVER)
        if etcd.root_password and _store is None:
            raise ControlPlaneError(f"{APISERVER} has no password for a cluster with users")
        self.etcd = etcd
        self._directory = directory = etcd.directory.absolute() / "kubernetes"
        self._credentials = credentials = Credentials(directory, _users)
        self._port = _port(directory / "port", etcd)
        self.url = f"https://{HOST}:{self._port}"
        self.kubeconfig = directory.with_name("kubeconfig")
        credentials.write_kubeconfig(self.kubeconfig, self.url)
        # Without the second one, kubectl would write into ~/.kube.
        self.environment = {
            "KUBECONFIG": str(self.kubeconfig),
            "KUBECACHEDIR": str(directory / "cache"),
        }
        found = {name: find(name) for name in (CONTROLLER_MANAGER, SCHEDULER) if controllers}
        commands = {name: [path, *self._flags(name)] for name, path in found.items() if path}
        self._has_accounts = CONTROLLER_MANAGER in commands
        store = store_flags(etcd.endpoints, etcd.tls) if _store is None else _store
        commands = {APISERVER: [apiserver, *store, *self._flags(APISERVER), *flags], **commands}
        self._components = {
            name: Component(name, command, directory.with_name(f"{name}.log"))
            for name, command in commands.items()
        }

    def _flags(self, name: str) -> list[str]:
        if name == APISERVER:
            return [
                *(f"--bind-address={HOST}", f"--advertise-address={HOST}"),
                f"--secure-port={self._port}",
                *self._credentials.apiserver_flags(),
                "--service-cluster-ip-range=10.96.0.0/16",
                "--endpoint-reconciler-type=none",  # no pod could reach a loopback address
                "--allow-privileged",
                # Nothing else would create the account that a pod needs.
                *["--disable-admission-plugins=ServiceAccount"] * (not self._has_accounts),
            ]
        # With a leader election, they would end whenever a fault outlasts their lease.
        flags = [f"--kubeconfig={self.kubeconfig}", "--secure-port=0", "--leader-elect=false"]
        if name == CONTROLLER_MANAGER:
            flags += [
                f"--service-account-private-key-file={self._credentials.signing_key}",
                f"--root-ca-file={self._credentials.authority}",
                f"--flex-volume-plugin-dir={self._directory / 'volumes'}",  # it creates that
            ]
        return flags

    def start(self) -> None:
        """Start what is not running, and wait until it serves. Raises ControlPlaneError."""
        self._start(stopped=bool)

    def _start(self, stopped: Callable[[], bool]) -> None:
        apiserver, *others = self._components.values()
        if not apiserver.running:
            apiserver.start()
        # kubectl validates objects with the second one, which comes late.
        for path in ("/readyz", "/openapi/v2", "/api/v1/namespaces/default"):
            self._wait_for(path, [apiserver], stopped)
        for component in others:
            if not component.running and not stopped():
                component.start()
        if self._has_accounts:
            account = "/api/v1/namespaces/default/serviceaccounts/default"
            self._wait_for(account, [*others, apiserver], stopped)

    def _wait_for(self, path: str, needed: list[Component], stopped: Callable[[], bool]) -> None:
        def served() -> bool:
            for component in needed:
                if not component.running and not stopped():
                    raise ControlPlaneError(f"{component.name} has ended; {component.log_tail()}")
            return stopped() or self._answers(path)

        try:
            wait_until(served, START_S, f"{self.url}{path} answers", _POLL_S)
        except NotInTime as error:
            raise ControlPlaneError(f"{error}; {needed[0].log_tail()}") from None

    def _answers(self, path: str) -> bool:
        context = ssl.create_default_context(cafile=self._credentials.authority)
        connection = http.client.HTTPSConnection(HOST, self._port, timeout=_ASK_S, context=context)
        headers = {"Authorization": f"Bearer {self._credentials.token()}"}
        with (
            contextlib.closing(connection),
            contextlib.suppress(OSError, http.client.HTTPException),
        ):
            connection.request("GET", path, headers=headers)
            return connection.getresponse().status == http.client.OK
        return False

    def kill_apiserver(self) -> None:
        """End kube-apiserver at once. `start` brings it back on the same port."""
        self._components[APISERVER].kill()

    def kubectl(self, *arguments: str, stdin: str | None = None) -> str:
        """Run kubectl and return its output. Raises ControlPlaneError if it fails."""
        done = subprocess.run(
            [require(KUBECTL), *arguments],
            input=stdin or "",
            capture_output=True,
            text=True,
            timeout=KUBECTL_S,
            env=os.environ | self.environment,
            check=False,
        )
        if done.returncode:
            raise ControlPlaneError(f"kubectl {shlex.join(arguments)}: {done.stdout}{done.stderr}")
        return done.stdout

    def report(self) -> str:
        """Return the end of each program's log."""
        return "\n".join(component.log_tail() for component in self._components.values())

    def close(self) -> None:
        """End all its programs. The objects stay in the cluster."""
        for component in reversed(self._components.values()):
            component.kill()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


def _port(record: Path, etcd: Cluster) -> int:
    """Return the port of the last start if it is free, so that running clients go on."""
    places = [member.place for member in etcd.members]  # which may not be listening yet
    reserved = {port for place in places for port in (place.client_port, place.peer_port)}
    with contextlib.suppress(OSError, ValueError, OverflowError), socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind((HOST, int(record.read_text())))
        if (last := int(probe.getsockname()[1])) not in reserved:
            return last
    (port,) = free_ports(1)
    record.write_text(f"{port}\n")
    return port
