"""Answers the requests of a second ``kvstore local``. `lookup` sends them."""

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from kvstore.cli.local.answers import serves
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.description import Description, Phase
from kvstore.cli.local.fact_gathering import ELECTION_S
from kvstore.cli.local.fault_socket import Request, Response
from kvstore.cli.local.hints import fault_command
from kvstore.cli.local.kubernetes import LocalControlPlane
from kvstore.cluster.members.probes import PROBE_TIMEOUT_S
from kvstore.cluster.processes.launch import NotInTime, wait_until

EXIT_S: Final = 120.0
"""How long ``--stop`` waits. A stop takes seconds, unless a repair or a disk holds it up."""


class Control:
    """Describes, checks and stops a cluster.

    Attributes:
        is_started: the start has ended, so the description is complete.
        dashboard_url: the address of the dashboard, if it has started.
    """

    def __init__(
        self, cluster: LocalCluster, plane: LocalControlPlane | None, options: Mapping[str, object]
    ) -> None:
        self._cluster = cluster
        self._plane = plane
        self._options = options
        self._data_dir = cluster.directory.absolute()
        self._tls_files: dict[str, str] = {}
        if tls := cluster.tls:
            files = {"cacert": tls.cacert, "cert": tls.cert, "key": tls.key}
            self._tls_files = {name: os.path.abspath(path) for name, path in files.items()}
        self.is_started = False
        self._started_in = ""
        with suppress(FileNotFoundError):  # the working directory was removed
            self._started_in = os.getcwd()
        self.dashboard_url: str | None = None

    def handle(self, request: Request) -> Response | None:
        """Answer a request, or return None if it concerns faults."""
        match request.name:
            case "describe":
                return Response(self.describe().encode())
            case "check":
                return self._check()
            case "stop":
                self._cluster.stopping = True
                time.sleep(EXIT_S)  # the exit of this process closes the connection instead
                return Response(error=f"process {os.getpid()} has not ended after {EXIT_S:g} s")
        return None

    def describe(self) -> Description:
        phase = Phase.RUNNING if self.is_started else Phase.STARTING
        return Description(
            phase=Phase.STOPPING if self._cluster.stopping else phase,
            pid=os.getpid(),
            data_dir=str(self._data_dir),
            endpoints=[member.endpoint for member in self._cluster.members],
            tls_files=self._tls_files,
            kubernetes=self._plane.variables if self._plane else {},
            dashboard=self.dashboard_url,
            options=dict(self._options),
            failures=self._failures() if self.is_started else "",
            started_in=self._started_in,
            login=self._cluster.login,
        )

    def _failures(self) -> str:
        down = (member for member in self._cluster.members if not member.running)
        return "".join(f"{member.name} is down{self._cluster.cause(member)}\n" for member in down)

    def _check(self) -> Response:
        """List what is amiss, as an error if the cluster does not serve."""
        cluster = self._cluster
        error = ""
        with suppress(NotInTime):
            wait_until(lambda: self._serves() or not cluster.majority_may_run(), ELECTION_S, "")
        lines = [f"The fault '{fault}' is active.\n" for fault in cluster.faults]
        lines.append(self._failures())
        if not self._serves():
            heal = f"{fault_command(cluster.directory)} heal"
            error = f"the cluster runs, but has no quorum. To bring back its members:\n  {heal}"
        elif self._plane and (ended := self._plane.ended()):
            error = f"{', '.join(ended)} has ended. Start it again: kill -USR1 {os.getpid()}"
        return Response("".join(lines), error)

    def _serves(self) -> bool:
        cluster = self._cluster
        urls = (cluster.listen_urls(member)[0] for member in cluster.members if member.active)
        return any(serves(url, cluster.folder, PROBE_TIMEOUT_S) for url in urls)
