"""A streaming call as its handler sees it, and the pipe that connects it to a client."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from time import perf_counter
from typing import TYPE_CHECKING, Any, Protocol

from kvstore.api.errors import EtcdError
from kvstore.pb.monitor_pb2 import OPENED
from kvstore.server.client_port.calls import OK, Call, Method
from kvstore.server.client_port.messages import NO_MESSAGE, PREFIX_BYTES
from kvstore.server.http2.sending import Producer

if TYPE_CHECKING:
    from kvstore.server.client_port.router import GrpcRouter


class Pipe(Protocol):
    """The client's end of a streaming call. `peer` is the client's address."""

    @property
    def peer(self) -> str: ...

    @property
    def receive(self) -> Callable[[], Awaitable[bytes | None]]:
        """Returns the next request, or None once the client has sent all. Raises EtcdError."""

    @property
    def ready(self) -> Callable[[int], list[bytes]]:
        """Returns further requests that have already arrived, up to the given number."""

    @property
    def send(self) -> Callable[[Sequence[bytes]], Awaitable[None]]:
        """Sends responses, and waits until the stream is writable again."""

    @property
    def push(self) -> Callable[[Sequence[bytes]], Awaitable[None] | None]:
        """Sends pieces of length-prefixed responses. Returns an awaitable if the stream is full."""

    @property
    def produce(self) -> Callable[[Producer], Awaitable[None] | None]:
        """Like `push`, for a producer's bytes. It is closed if the client leaves."""

    @property
    def window(self) -> Callable[[], int]:
        """Returns how many bytes the client would take now."""

    @property
    def abort(self) -> Callable[[], object]:
        """Ends the connection (`containment.Owner`)."""


class Requests:
    """Iterates over the parsed requests of a streaming call, and sends its responses.

    Nothing is read ahead, so a handler that does not read stops its client.
    """

    __slots__ = ("_call", "_method", "_pipe", "_router")

    def __init__(self, router: GrpcRouter, method: Method, pipe: Pipe, call: Call) -> None:
        self._router = router
        self._method = method
        self._pipe = pipe
        self._call = call

    def __aiter__(self) -> Requests:
        return self

    async def __anext__(self) -> Any:
        """Return the next request. A half-close ends the iteration, not the call (WCH-46).

        Raises EtcdError on bad framing, CancelledError if the client has gone.
        """
        try:
            return await self._next()
        except EtcdError:
            self._method.receive_failures += 1
            raise

    async def _next(self) -> Any:
        payload = await self._pipe.receive()
        if payload is None:
            raise StopAsyncIteration
        await self._router.scheduler.turn()  # one piece of a body may hold 100,000 messages
        request = self._router.parse_streamed(self._method, payload)
        if self._method.kind == "server_stream":
            self._call.body = payload
            self._call.report(OPENED, payload, OK, perf_counter())
        await self._admit(request)
        return request

    async def _admit(self, request: Any) -> None:
        """Authorize a request. After a denial, catch up with the leader and check again."""
        gatekeeper = self._router.gatekeeper
        if gatekeeper is None:
            return
        try:
            gatekeeper.check(self._call, request)
        except EtcdError:
            await gatekeeper.catch_up()
            gatekeeper.check(self._call, request)

    async def send(self, messages: bytes | Sequence[bytes]) -> None:
        """Send one serialized message, or several together. Only one sender at a time."""
        if isinstance(messages, bytes):
            messages = (messages,)
        await self._pipe.send(messages)
        self._method.sent += len(messages)
        size = sum(map(len, messages)) + PREFIX_BYTES * len(messages)
        self._router.sent_bytes += size
        self._call.sent_bytes += size

    def push(self, pieces: Sequence[bytes], number: int) -> Awaitable[None] | None:
        """Send the pieces of `number` length-prefixed messages without waiting. If the stream is
        full, return an awaitable that completes when it is writable again."""
        self._method.sent += number
        size = sum(map(len, pieces))
        self._router.sent_bytes += size
        self._call.sent_bytes += size
        return self._pipe.push(pieces)

    def produce(self, producer: Producer) -> Awaitable[None] | None:
        """Like `push`, for one response that is read from a producer."""
        self._method.sent += 1
        self._router.sent_bytes += producer.size
        self._call.sent_bytes += producer.size
        return self._pipe.produce(producer)

    def window(self) -> int:
        """Return how many bytes the client would take now."""
        return self._pipe.window()


async def single_request(requests: AsyncIterator[Any]) -> Any:
    """Return the request of a server-streaming call. Raises EtcdError (INTERNAL) without one."""
    async for request in requests:
        return request
    raise EtcdError(NO_MESSAGE)
