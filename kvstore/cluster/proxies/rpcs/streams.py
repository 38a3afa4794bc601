"""One HTTP exchange with a client or a member, in the same form for HTTP/1.1 and HTTP/2."""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol

from kvstore.api.metadata import HTTP_ORIGIN, ORIGIN
from kvstore.server.sockets import peer_of
from kvstore.system.clock import monotonic


class Reader(Protocol):
    async def read(self, size: int, /) -> bytes: ...


Fields = Sequence[tuple[bytes, bytes]]
Socket = tuple[Reader, asyncio.StreamWriter]

READ_BYTES: Final = 64 * 1024


@dataclass(frozen=True, slots=True)
class Head:
    """Headers, with HTTP/2's pseudo-headers. `last` is HTTP/2's END_STREAM flag."""

    fields: Fields
    last: bool = False

    def get(self, name: bytes) -> bytes:
        """Return a header's value, or b"" if there is none. `name` is in lower case."""
        for key, value in self.fields:
            if key.lower() == name:
                return value
        return b""


def with_origin(head: Head, client: asyncio.StreamWriter) -> Head:
    """Add the client's address to a request, so that a monitor can tell the clients apart."""
    is_grpc = head.get(b"content-type").startswith(b"application/grpc")
    name = ORIGIN if is_grpc else HTTP_ORIGIN
    address = peer_of(client.get_extra_info("peername"))
    return Head([*head.fields, (name, address.encode())], head.last)


@dataclass(frozen=True, slots=True)
class End:
    """The end of a body."""

    trailers: Fields = ()


@dataclass(frozen=True, slots=True)
class Reset:
    """The exchange broke off: with HTTP/2's error code, or with None if the connection ended."""

    code: int | None = None


Part = Head | bytes | End | Reset


def is_last(part: Part) -> bool:
    return part.last if isinstance(part, Head) else not isinstance(part, bytes)


class Stream(ABC):
    """The proxy's end of an exchange.

    Attributes:
        request: for a member, the head that goes out with the first `send`. So the member never
            sees most calls that the proxy refuses.
        arrived: when the part that `receive` returned last arrived, on the monotonic clock.
    """

    def __init__(self) -> None:
        self.request: Head | None = None
        self.arrived = 0.0
        self._inbox: deque[tuple[float, Part]] = deque()
        self._waiter: asyncio.Future[None] | None = None

    def deliver(self, part: Part) -> None:
        """Queue a part for `receive`. Empty bytes only wake the receiver."""
        self._inbox.append((monotonic(), part))
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def receive(self) -> Part:
        """Return the next part, and let the sender continue. Only one task may receive."""
        while not self._inbox:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        self.arrived, part = self._inbox.popleft()
        self._consumed(part)
        return part

    @abstractmethod
    def _consumed(self, part: Part) -> None: ...

    @abstractmethod
    async def send(self, part: Part) -> None:
        """Send a part, waiting while the receiver is behind. Raises OSError."""

    @abstractmethod
    def cancel(self) -> None:
        """Abandon the exchange, unless it is complete."""


StartCall = Callable[[Head, Stream, Stream], Coroutine[Any, Any, None]]
"""Starts a call from its headers and two streams. It must set the member's `request` eagerly."""
