"""The type of a `Cluster` in the modules that `Cluster` itself imports."""

from typing import Protocol

import grpc

from kvstore.client import Tls
from kvstore.cluster.credentials.admin import Admin
from kvstore.cluster.processes.launch import Member


class ClusterView(Protocol):
    """Real members, and the ways to reach them. `Cluster` documents each name."""

    program: tuple[str, ...]
    members: list[Member]
    tls: Tls | None
    root_password: str
    admin: Admin

    @property
    def numbers(self) -> list[int]: ...
    def channel(self, number: int) -> grpc.Channel: ...
    def command(self, number: int) -> list[str]: ...
