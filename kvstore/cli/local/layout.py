"""The names, ports, certificates and flags of the members of ``kvstore local``.

The public addresses are the same with and without proxies, so a data directory works both ways.
"""

import contextlib
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from kvstore.cli.local.ports import HOST, member_name
from kvstore.cluster.credentials.certs import AUTHORITY, SERVER, Folder
from kvstore.cluster.credentials.security import ROOT, Certificates
from kvstore.cluster.members.layout import Layout
from kvstore.cluster.processes.launch import Member, free_ports
from kvstore.tls.certificates import Authority, Pair

TOKEN: Final = "kvstore-local"
CONTAINER_HOSTS: Final = ("host.docker.internal", "host.containers.internal")
"""Docker's and Podman's names for this machine."""


def client_hosts(client_address: str) -> list[str]:
    """Return the names and addresses by which clients may call a member."""
    return list(dict.fromkeys(["localhost", HOST, *CONTAINER_HOSTS, client_address]))


class _FolderCertificates(Certificates):
    """The certificates of ``kvstore certs``, which all members share and later runs reuse."""

    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self.client = folder.of_user(ROOT)
        self.authority = Authority(Pair(*(path.read_bytes() for path in folder.files(AUTHORITY))))

    def issue_to_member(self, name: str, host: str) -> list[str]:
        return []  # `Folder.server_flags` are among the cluster's flags

    def member_files(self, name: str) -> tuple[str, str]:
        cert, key = self._folder.files(SERVER)
        return str(cert), str(key)


class LocalLayout(Layout):
    """Members on fixed client ports, in a directory that may hold an earlier run's data."""

    def __init__(self, ports: Sequence[int], folder: Folder | None, *arguments: Any) -> None:
        self._ports = ports
        self._folder = folder
        super().__init__(*arguments)

    def flags(self, member: Member, cluster: Sequence[Member]) -> list[str]:
        return [
            *super().flags(member, cluster),
            f"--initial-cluster-token={TOKEN}",
            "--log-format=console",
            "--log-outputs=stderr",
        ]

    def _require_unused(self, directory: Path) -> None:
        """Accept earlier data: `options_file` has checked that its addresses are the same."""

    def _name(self, number: int) -> str:
        return member_name(number)

    def _certificates(self, *, mutual: bool) -> Certificates:
        assert self._folder is not None
        return _FolderCertificates(self._folder)

    def _public_ports(self, number: int) -> tuple[int, int]:
        return self._ports[number], self._ports[number] + 1

    def _private_ports(self, count: int) -> list[int]:
        if self.links is None:
            return [0] * count  # the members listen on the public ports
        with contextlib.ExitStack() as occupied:
            for port in (client + offset for client in self._ports for offset in (0, 1)):
                with contextlib.suppress(OSError):  # a fault proxy is already listening there
                    occupied.enter_context(socket.create_server((HOST, port)))
            return free_ports(count)
