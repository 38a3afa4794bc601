"""The replacement for grpc.aio's channel in a simulated program.

The errors and their texts are grpcio's, because clients decide by them whether a write was sent.
Flow control is not modelled: a stream buffers whatever its reader has not taken yet.
"""

import asyncio
import zlib
from collections import deque
from collections.abc import Callable, Generator, Iterable
from functools import partial
from typing import Any, Final, Self

import grpc

from kvstore.api.errors import Code, Status
from kvstore.testing.simulation import freezes
from kvstore.testing.simulation.escapes import refuse
from kvstore.testing.simulation.event_loop import running
from kvstore.testing.simulation.machines.aio import succeed
from kvstore.testing.simulation.relay import Link

MAX_RECEIVE_BYTES: Final = 4 * 1024 * 1024
RECONNECT_S: Final = 0.1
_CODES: Final = {code.value[0]: code for code in grpc.StatusCode}
_CANCELLED: Final = Status(Code.CANCELLED, "Locally cancelled by application!")
_DEADLINE: Final = Status(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")


def rpc_error(status: Status) -> grpc.aio.AioRpcError:
    no_metadata = grpc.aio.Metadata()
    return grpc.aio.AioRpcError(
        _CODES[status.code], no_metadata, no_metadata, status.message, status.message
    )


class Channel:
    """A channel to one member."""

    def __init__(
        self,
        target: str,
        options: Iterable[tuple[str, Any]] | None = None,
        compression: object = None,
        interceptors: Iterable[object] | None = None,
    ) -> None:
        if interceptors:
            refuse("an interceptor of grpc.aio", "leave it out in this test")
        self.loop = running()
        self.link: Link = self.loop.owner.dial(target)
        self.calls: dict[Call, None] = {}
        self.closed = False
        limit = dict(options or ()).get("grpc.max_receive_message_length", MAX_RECEIVE_BYTES)
        self.max_receive_bytes = limit if limit >= 0 else float("inf")

    def _method(
        self,
        client_streaming: bool,
        method: str,
        request_serializer: Callable[[Any], bytes] | None = None,
        response_deserializer: Callable[[bytes], Any] | None = None,
        _registered_method: bool = False,
    ) -> Callable[..., Call]:
        codec = request_serializer or bytes, response_deserializer or bytes
        return partial(Call, self, method, *codec, client_streaming)

    def unary_unary(self, *args: Any, **kwargs: Any) -> Callable[..., Call]:
        return self._method(False, *args, **kwargs)

    def stream_stream(self, *args: Any, **kwargs: Any) -> Callable[..., Call]:
        return self._method(True, *args, **kwargs)

    unary_stream = unary_unary
    stream_unary = stream_stream

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        states = grpc.ChannelConnectivity
        if self.closed:
            return states.SHUTDOWN
        return states.READY if self.link.accepts() else states.TRANSIENT_FAILURE

    async def channel_ready(self) -> None:
        while not self.link.accepts():
            await asyncio.sleep(RECONNECT_S)

    async def close(self, grace: float | None = None) -> None:
        self.closed = True
        if grace and self.calls:
            await asyncio.wait([call.ended for call in self.calls], timeout=grace)
        for call in list(self.calls):
            call.cancel()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Call:
    """A call of any of gRPC's four kinds."""

    def __init__(
        self,
        channel: Channel,
        path: str,
        serialize: Callable[[Any], bytes],
        parse: Callable[[bytes], Any],
        client_streaming: bool,
        request: Any = None,
        *,
        timeout: float | None = None,
        metadata: Iterable[tuple[str, str]] | None = None,
        wait_for_ready: bool | None = None,
        **_: object,
    ) -> None:
        if freezes.traps:
            freezes.freeze_point(running())
        if channel.closed:
            raise grpc.aio.UsageError("Channel is closed.")
        loop = self._loop = channel.loop
        if running().incarnation is not loop.incarnation and not loop.dead:
            refuse("a gRPC channel that two processes share", "open one in each process")
        self._channel = channel
        self._serialize = serialize
        self._parse = parse
        self._responses: deque[bytes] = deque()
        self._status: Status | None = None
        self._readers: list[asyncio.Future[None]] = []
        self._pending: list[asyncio.Task[None] | asyncio.Handle] = []
        self.ended: asyncio.Future[None] = loop.create_future()
        channel.calls[self] = None
        self._sender = channel.link.open(
            path, metadata or (), timeout, bool(wait_for_ready), self._on_response, self._end
        )
        if timeout is not None:
            self._pending.append(loop.call_later(timeout, self._end, _DEADLINE))  # type: ignore[arg-type]
        if not client_streaming:
            self._send(request, last=True)
        elif request is not None:
            self._pending.append(loop.create_task(self._send_all(request)))

    def _send(self, request: Any, *, last: bool = False) -> None:
        data = self._serialize(request)
        self._loop.world.trace(f"{self._loop.name} sends {zlib.crc32(data):x}")
        self._sender.write(data, last=last)

    async def _send_all(self, requests: Any) -> None:
        try:
            if hasattr(requests, "__aiter__"):
                async for request in requests:
                    self._send(request)
            else:
                for request in requests:
                    self._send(request)
        except Exception as error:
            self._loop.call_exception_handler({"exception": error})
            self.cancel()
        else:
            await self.done_writing()

    def _on_response(self, data: bytes) -> None:
        if len(data) > (limit := self._channel.max_receive_bytes):
            text = f"CLIENT: Received message larger than max ({len(data)} vs. {limit})"
            self._end(Status(Code.RESOURCE_EXHAUSTED, text))
        elif self._status is None:
            self._responses.append(data)
            self._wake()

    def _end(self, status: Status) -> None:
        if self._status is None:
            self._status = status
            del self._channel.calls[self]
            self._sender.cancel()
            del self._sender  # break the reference cycle, since GC rarely runs
            while self._pending:
                self._pending.pop().cancel()
            self._wake()
            succeed(self.ended, None)

    def _wake(self) -> None:
        while self._readers:
            succeed(self._readers.pop(0), None)

    def _raise_for_status(self) -> None:
        if self._status is _CANCELLED:
            raise asyncio.CancelledError
        if self._status is not None and self._status.code is not Code.OK:
            raise rpc_error(self._status)

    async def _wait_for_change(self) -> None:
        self._readers.append(changed := self._loop.create_future())
        try:
            await changed
        except asyncio.CancelledError:
            self.cancel()
            raise

    async def read(self) -> Any:
        while not self._responses and self._status is None:
            await self._wait_for_change()
        if self._responses and self._status is not _CANCELLED:
            return self._parse(self._responses.popleft())
        self._raise_for_status()
        return grpc.aio.EOF

    async def _result(self) -> Any:
        while self._status is None:
            await self._wait_for_change()
        self._raise_for_status()
        return self._parse(self._responses[0])

    def __await__(self) -> Generator[Any, None, Any]:
        return self._result().__await__()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        if (response := await self.read()) is grpc.aio.EOF:
            raise StopAsyncIteration
        return response

    async def write(self, request: Any) -> None:
        if self._status is not None:
            raise asyncio.InvalidStateError("RPC already finished.")
        self._send(request)

    async def done_writing(self) -> None:
        if self._status is None:
            self._sender.finish()

    async def wait_for_connection(self) -> None:
        await asyncio.wait([self.ended], timeout=RECONNECT_S)
        self._raise_for_status()

    def cancel(self) -> bool:
        was_running = self._status is None
        self._end(_CANCELLED)
        return was_running

    def cancelled(self) -> bool:
        return self._status is not None and self._status.code is Code.CANCELLED

    def done(self) -> bool:
        return self._status is not None

    def add_done_callback(self, callback: Callable[[Call], object]) -> None:
        self.ended.add_done_callback(lambda _: callback(self))

    async def _final_status(self) -> Status:
        while self._status is None:
            await self._wait_for_change()
        return self._status

    async def code(self) -> grpc.StatusCode:
        return _CODES[(await self._final_status()).code]

    async def details(self) -> str:
        return (await self._final_status()).message

    async def initial_metadata(self) -> grpc.aio.Metadata:
        return grpc.aio.Metadata()

    async def trailing_metadata(self) -> grpc.aio.Metadata:
        await self._final_status()
        return grpc.aio.Metadata()
