"""The members of `make bench ARGS=--tls`: TLS for clients, and mutual TLS between members.

Clients show no certificate, which changes only the handshake.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from kvstore.cluster.credentials.certs import Folder, make_certificates
from kvstore.cluster.processes.launch import free_ports
from tests.harness.cluster import Cluster

_ASK_FOR_CERTIFICATES = ("--client-cert-auth", "--trusted-ca-file")


class TlsCluster(Cluster):
    """Members with a TLS port for the load. The plain one stays, for metrics and health."""

    def __init__(
        self, size: int, directory: Path, program: Sequence[str], flags: Sequence[str] = ()
    ) -> None:
        folder = Folder(directory / "certificates")
        make_certificates(folder, ["127.0.0.1", "localhost"], [], datetime.now(UTC), force=False)
        secure = [f for f in folder.server_flags() if not f.startswith(_ASK_FOR_CERTIFICATES)]
        super().__init__(size, directory, program, [*secure, *flags])
        self._urls = [f"https://127.0.0.1:{port}" for port in free_ports(size)]

    @property
    def endpoints(self) -> list[str]:
        return self._urls

    def command(self, number: int) -> list[str]:
        plain = f"http://{self.members[number].endpoint}"
        return [*super().command(number), f"--listen-client-urls={plain},{self._urls[number]}"]
