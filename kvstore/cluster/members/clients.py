"""The clients that a test cluster hands out and later closes."""

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any

from kvstore.client import AsyncClient, Client
from kvstore.client.tasks import Tasks
from kvstore.cluster.credentials.security import ROOT, User
from kvstore.cluster.members.view import ClusterView


class Clients:
    """Fills in the endpoints, certificates and login of new clients."""

    def __init__(self, cluster: ClusterView, scheme: str, users: Mapping[str, User]) -> None:
        self._cluster = cluster
        self._scheme = scheme
        self._passwords = {name: user.password for name, user in users.items()}
        self._open = contextlib.ExitStack()

    def open(self, numbers: Sequence[int], options: Mapping[str, Any]) -> Client:
        client = Client(**self._arguments(numbers, options))
        self._open.callback(_disconnect, client._async)
        return client

    def open_async(self, numbers: Sequence[int], options: Mapping[str, Any]) -> AsyncClient:
        client = AsyncClient(**self._arguments(numbers, options))
        self._open.callback(_disconnect, client)
        return client

    def close(self) -> None:
        self._open.close()

    def urls(self, numbers: Sequence[int]) -> list[str]:
        return [f"{self._scheme}://{self._cluster.members[i].endpoint}" for i in numbers]

    def _arguments(self, numbers: Sequence[int], options: Mapping[str, Any]) -> dict[str, Any]:
        cluster = self._cluster
        user = options.get("user", ROOT if cluster.root_password else "")
        password = cluster.root_password if user == ROOT else self._passwords.get(user, "")
        if user and not password and "password" not in options:
            raise ValueError(f"user: {user!r} is not among the cluster's users; give its password")
        urls = self.urls(numbers or cluster.numbers)
        return {
            "endpoints": urls,
            "tls": cluster.tls,
            "user": user,
            "password": password,
            **options,
        }


def _disconnect(client: AsyncClient) -> None:
    """Close a client without revoking its leases, which would wait for a broken cluster."""
    connection = client._connection

    def close() -> None:
        # Only the last step needs an event loop: it waits for tasks, which end by themselves.
        with (
            contextlib.closing(connection.close()) as steps,
            contextlib.suppress(StopIteration, RuntimeError),
        ):
            steps.send(None)

    loop = connection.runtime._loop if isinstance(connection.runtime, Tasks) else None
    if loop is not None and loop.is_running():
        loop.call_soon_threadsafe(close)
    else:
        close()
