"""Simulated connections between hosts. A URL names a host, whichever member runs there."""

import asyncio
import http.client
import io
from collections.abc import Callable
from typing import Any, Final, cast

from jepsen.simulator.operator_errors.truth import ServerRun
from kvstore.api.errors import Code, EtcdError, Status
from kvstore.testing.simulation.machines.aio import fail, succeed
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.machine import Machine
from kvstore.testing.simulation.machines.network import Endpoint, Network
from kvstore.testing.simulation.machines.random_config import RandomConfig
from kvstore.testing.simulation.machines.rpc import REFUSED, Exchange
from kvstore.testing.simulation.machines.streams import End, Streams

CALL_S: Final = 3.0
"""The timeout of a client's call."""
UNREACHABLE: Final = Status(Code.UNAVAILABLE, REFUSED)


class NamedMachine(Machine):
    """A machine that URLs lead to, and that knows which process has sent what it reads."""

    server_run: ServerRun
    sender: ServerRun
    """The peer process that sent the bytes being read."""

    @property
    def url(self) -> str:
        return f"http://{self.name}.invalid:2380"

    @property
    def client_url(self) -> str:
        return f"http://{self.name}.invalid:2379"


class Hosts[H: NamedMachine](Streams):
    """All hosts, and their links."""

    def __init__(self, loop: Loop) -> None:
        self.links = Network(loop)
        self.all: list[H] = []
        super().__init__(self.links, loop, RandomConfig())

    def add(self, host: H) -> None:
        self.all.append(host)
        self.links.endpoints[host.id] = cast(Endpoint, host)  # streams use only its name

    def at(self, url: str) -> H | None:
        return next((host for host in self.all if url in (host.url, host.client_url)), None)

    def cut(self, one: H, other: H) -> None:
        self.links.cut(one.id, other.id)
        self.links.cut(other.id, one.id)

    def are_linked(self, one: H, other: H) -> bool:
        return self.links.passes(one.id, other.id) and self.links.passes(other.id, one.id)

    async def dial[P: asyncio.Protocol](
        self, host: H, url: str, factory: Callable[[], P]
    ) -> tuple[asyncio.Transport, P]:
        """Connect to a peer URL. Raises OSError."""
        if (target := self.at(url)) is None:
            raise OSError(f"{url}: no such host")
        return await self.connect(host, target.id, url, factory)

    async def page(
        self, host: H, url: str, path: str, timeout_s: float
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

    def _listens(self, node: Machine, url: str) -> bool:
        return node.up

    def join(
        self, node: Machine, ours: asyncio.Protocol | None, peer: Machine, theirs: asyncio.Protocol
    ) -> End:
        end = super().join(node, ours, peer, theirs)
        _track_sender(end)
        _track_sender(end.other)
        return end


def _track_sender(end: End) -> None:
    """Wrap `end.read`, so that `sender` is the process that sent the bytes being read."""
    host = cast(NamedMachine, end.node)
    read = end.read
    sender = cast(NamedMachine, end.other.node).server_run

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


async def call(client: str, host: Machine, method: str, request: Any) -> bytes:
    """Call a unary method such as ``KV/Put`` at a host. Raises EtcdError, TimeoutError."""
    aio: Any = asyncio.get_running_loop()
    response: asyncio.Future[bytes] = aio.create_future()
    exchange = Exchange(
        host.loop,
        host,
        f"/etcdserverpb.{method}",
        client,
        timeout_s=CALL_S,
        on_message=lambda message: aio.deliver(lambda: succeed(response, message)),
        on_end=lambda status: aio.deliver(lambda: fail(response, EtcdError(status))),
    )
    exchange.send(request.SerializeToString(), last=True)
    async with asyncio.timeout(CALL_S):
        return await response
