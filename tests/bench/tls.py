"""`make bench ARGS=--tls`: the main loads, with TLS for clients and mutual TLS between members.

Clients show no certificate, because h2load cannot. That changes only the handshake.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

from kvstore.testing.access.certs import Folder, make_certificates
from kvstore.testing.launch.processes import free_ports
from tests.bench.workloads import Figure, calls, gets, put_bodies, txn_bodies
from tests.harness.cluster import Cluster

_ASK_FOR_CERTIFICATES = ("--client-cert-auth", "--trusted-ca-file")


class TlsCluster(Cluster):
    """Members with a TLS port for the load. The plain one stays, for metrics and health."""

    def __init__(self, size: int, directory: Path, program: Sequence[str]) -> None:
        folder = Folder(directory / "certificates")
        make_certificates(folder, ["127.0.0.1", "localhost"], [], datetime.now(UTC), force=False)
        flags = [f for f in folder.server_flags() if not f.startswith(_ASK_FOR_CERTIFICATES)]
        super().__init__(size, directory, program, flags)
        self._urls = [f"https://127.0.0.1:{port}" for port in free_ports(size)]

    @property
    def endpoints(self) -> list[str]:
        return self._urls

    def command(self, number: int) -> list[str]:
        plain = f"http://{self.members[number].endpoint}"
        return [*super().command(number), f"--listen-client-urls={plain},{self._urls[number]}"]


def measure(cluster: Cluster, seconds: float) -> Iterator[Figure]:
    """All measures in the order of the table."""
    put, txn = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn"
    for outstanding in (1, 64, 256):
        name = f"put, {outstanding} outstanding"
        yield from calls(cluster, name, put, put_bodies(outstanding), outstanding, seconds)
    for outstanding in (1, 64, 256):
        yield from gets(cluster, f"get, {outstanding} outstanding", outstanding, seconds)
    name = "kube-shaped transaction, 64 outstanding"
    yield from calls(cluster, name, txn, txn_bodies(1), 64, seconds)
