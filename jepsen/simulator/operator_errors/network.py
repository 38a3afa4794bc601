"""Simulated connections between hosts. A URL names a host, whichever member runs there."""

from __future__ import annotations

import asyncio
import http.client
import io
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, cast

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.testing.simulation.machines.aio import fail, succeed
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.network import Network
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.random_config import RandomConfig
from kvstore.testing.simulation.machines.rpc import REFUSED, Exchange
from kvstore.testing.simulation.machines.streams import End, Streams

if TYPE_CHECKING:
    from jepsen.simulator.operator_errors.host import Host


CALL_S: Final = 3.0
"""The timeout of a client's call."""
UNREACHABLE: Final = Status(Code.UNAVAILABLE, REFUSED)


class Hosts(Streams):
    """All hosts, and their links. A `Host` has the attributes of a `Node` that connections use."""

    def __init__(self, loop: Loop) -> None:
        self.links = Network(loop)
        self.all: list[Host] = []
        super().__init__(self.links, loop, RandomConfig())

    def add(self, host: Host) -> None:
        self.all.append(host)
        self.links.endpoints[host.id] = cast(Node, host)

    def at(self, url: str) -> Host | None:
        return next((host for host in self.all if url in (host.url, host.client_url)), None)

    def cut(self, one: Host, other: Host) -> None:
        self.links.cut(one.id, other.id)
        self.links.cut(other.id, one.id)

    def are_linked(self, one: Host, other: Host) -> bool:
        return self.links.passes(one.id, other.id) and self.links.passes(other.id, one.id)

    async def dial[P: asyncio.Protocol](
        self, host: Host, url: str, factory: Callable[[], P]
    ) -> tuple[asyncio.Transport, P]:
        """Connect to a peer URL. Raises OSError."""
        if (target := self.at(url)) is None:
            raise OSError(f"{url}: no such host")
        return await self.connect(cast(Node, host), target.id, url, factory)

    async def page(
        self, host: Host, url: str, path: str, timeout_s: float
    ) -> tuple[bytes, http.client.HTTPMessage]:
        """Fetch a page from a peer port, like `peer_pages.get`. Raises OSError."""
        async with asyncio.timeout(timeout_s):
            transport, download = await self.dial(host, url, _Download)
            try:
                transport.write(f"GET {path} HTTP/1.1\r\n\r\n".encode())
                response = io.BytesIO(await download.whole)
            finally:
                transport.abort()
        if b" 200 " not in response.readline():
            raise OSError("no page")
        headers = http.client.parse_headers(response)
        return response.read(), headers

    def _listens(self, node: Node, url: str) -> bool:
        return node.up

    def join(
        self, node: Node, ours: asyncio.Protocol | None, peer: Node, theirs: asyncio.Protocol
    ) -> End:
        end = super().join(node, ours, peer, theirs)
        _track_sender(end)
        _track_sender(end.other)
        return end


def _track_sender(end: End) -> None:
    """Wrap `end.read`, so that `Host.sender` is the process that sent the bytes being read."""
    host = cast("Host", end.node)
    read = end.read
    sender = cast("Host", end.other.node).server_run

    def named(data: bytes) -> None:
        host.sender = sender
        read(data)

    end.read = named  # type: ignore[method-assign]


class _Download(asyncio.Protocol):
    def __init__(self) -> None:
        self.whole: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._data = b""

    def data_received(self, data: bytes) -> None:
        self._data += data

    def connection_lost(self, exc: Exception | None) -> None:
        succeed(self.whole, b"" if exc else self._data)


async def call(client: str, host: Host, method: str, request: Any) -> bytes:
    """Call a unary method such as ``KV/Put`` at a host. Raises EtcdError, TimeoutError."""
    aio: Any = asyncio.get_running_loop()
    response: asyncio.Future[bytes] = aio.create_future()
    exchange = Exchange(
        host.loop,
        cast(Node, host),
        f"/etcdserverpb.{method}",
        client,
        timeout_s=CALL_S,
        on_message=lambda message: aio.deliver(lambda: succeed(response, message)),
        on_end=lambda status: aio.deliver(lambda: fail(response, EtcdError(status))),
    )
    exchange.send(request.SerializeToString(), last=True)
    async with asyncio.timeout(CALL_S):
        return await response
