"""A cluster of real processes with TLS on every port, and its certificates."""

import subprocess
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import grpc

from kvstore.api.rpcs import find_rpc
from kvstore.client import Tls, open_channel
from kvstore.cluster.credentials.certs import Folder, make_certificates
from tests.harness.client import Calls, Client
from tests.harness.cluster import Cluster

HERE = ("localhost", "127.0.0.1")
PASSWORD = "secret"
_APP_KEYS = {"permType": "READWRITE", "key": b"app/", "range_end": b"app0"}
SET_UP: tuple[tuple[str, dict[str, Any]], ...] = (
    ("Auth/UserAdd", {"name": "root", "password": PASSWORD}),
    ("Auth/RoleAdd", {"name": "root"}),
    ("Auth/UserGrantRole", {"user": "root", "role": "root"}),
    ("Auth/UserAdd", {"name": "app", "password": PASSWORD}),
    ("Auth/RoleAdd", {"name": "app"}),
    ("Auth/RoleGrantPermission", {"name": "app", "perm": _APP_KEYS}),
    ("Auth/UserGrantRole", {"user": "app", "role": "app"}),
    ("Auth/AuthEnable", {}),
)


class SecureClient(Client):
    """The client of one endpoint, as a user known by a certificate."""

    def __init__(self, endpoint: str, tls: Tls) -> None:
        Calls.__init__(self, open_channel(f"https://{endpoint}", tls))


class SecureCluster(Cluster):
    """Members that know nothing but TLS. The cluster's own clients, etcdctl too, are root, known by
    its certificate."""

    def __init__(
        self,
        size: int,
        directory: Path,
        folder: Folder,
        *flags: str,
        program: Sequence[str] | None = None,
    ) -> None:
        super().__init__(size, directory, program, [*folder.server_flags(), *flags])
        self.folder = folder

    def command(self, number: int) -> list[str]:
        url = f"https://{self.members[number].endpoint}"
        urls = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        return [*super().command(number), *urls]

    def channel(self, number: int) -> grpc.Channel:
        return self.client(number).channel

    def client(self, number: int) -> Client:
        if number not in self._clients:
            tls = self.folder.of_user("root")
            self._clients[number] = SecureClient(self.members[number].endpoint, tls)
        return self._clients[number]

    def etcdctl(self, *args: str, **how: Any) -> subprocess.CompletedProcess[str]:
        """Run etcdctl as root, unless `args` have another certificate or user."""
        return super().etcdctl(*self.folder.client_flags("root"), *args, **how)

    def add_users(self) -> None:
        """Add root, and app with a role for its keys, then enable authentication."""
        for name, fields in SET_UP:
            self.client(0).call(name, find_rpc(name).request(**fields))
        self.wait_ready()  # until all have applied that


def make(path: Path, *, force: bool = False) -> Folder:
    """Certificates for members on this machine and for three users."""
    folder = Folder(path)
    now = datetime.now(UTC)
    make_certificates(folder, HERE, ["root", "app", "nobody"], now, force=force)
    return folder
