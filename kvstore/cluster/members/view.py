"""The part of `Cluster` that this package uses."""

from typing import Protocol

import grpc

from kvstore.client import Tls
from kvstore.cluster.credentials.admin import Admin
from kvstore.cluster.processes.launch import Member


class ClusterView(Protocol):
    members: list[Member]
    tls: Tls | None
    root_password: str
    _admin: Admin

    @property
    def numbers(self) -> list[int]: ...
    def channel(self, number: int) -> grpc.Channel: ...
    def _require(self, *numbers: int) -> None: ...
