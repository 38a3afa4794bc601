"""HTTP/2 streams as their handlers see them: gRPC's streaming calls, and plain requests."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final
from urllib.parse import unquote

from kvstore.api.errors import Status
from kvstore.server.client_port.connection import (
    OK_TRAILERS,
    RESPONSE_HEADERS,
    STATUS_200,
    GrpcConnection,
)
from kvstore.server.client_port.exchange import Exchange, Field
from kvstore.server.client_port.messages import PREFIX_BYTES, Splitter, framed, status_fields
from kvstore.server.client_port.unread import UnreadResponses
from kvstore.server.http2.hpack import literal
from kvstore.server.http2.sending import Producer, Stream, nothing

NO_COPY_BYTES: Final = 65_536
"""From this size on, a message and its prefix are written separately, which avoids a copy."""


class AsyncStream:
    """The two directions of a stream. Its task is cancelled if the client leaves."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.task: asyncio.Task[Any] | None = None
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None
        stream.on_change = self._changed

    def _changed(self) -> None:
        stream = self.stream
        if stream.closed:
            stream.on_change = nothing  # breaks a reference cycle
            if self.task is not None:
                self.task.cancel()
            return
        if self._reader is not None and (stream.unread or stream.ended):
            _wake(self._reader)
        if self._writer is not None and not stream.queue:
            _wake(self._writer)

    async def read_piece(self) -> bytes:
        """Return the next bytes of the request; none at its end."""
        stream = self.stream
        while not stream.unread:
            if stream.ended:
                return b""
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader
        return stream.read()

    async def write_parts(self, *parts: bytes) -> None:
        """Send parts of the response, and wait until the stream's queue is empty."""
        stream = self.stream
        for part in parts:
            stream.write(part)
        while stream.queue:
            self._writer = asyncio.get_running_loop().create_future()
            await self._writer

    def finish(self, trailers: bytes = b"") -> None:
        """End the response. Queued data is still sent."""
        self.stream.on_change = nothing
        self.stream.finish(trailers)


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


class RpcStream(AsyncStream):
    """A streaming call (`requests.Pipe`)."""

    def __init__(
        self,
        connection: GrpcConnection,
        stream: Stream,
        limit: int,
        encoding: bytes,
        unread: UnreadResponses,
    ) -> None:
        super().__init__(stream)
        self._unread = unread
        self.peer = connection.peer
        self.common_name = connection.common_name
        self.abort = connection.abort
        self._splitter = Splitter(limit, encoding)

    async def receive(self) -> bytes | None:
        while True:
            message = self._splitter.next()
            if message is not None:
                return message
            if (buffered := self._splitter.pending) and not self.stream.closed:
                self.stream.keep(buffered)
            piece = await self.read_piece()
            if not piece:
                self._splitter.finish()
                return None
            self._splitter.feed(piece)

    def ready(self, most: int) -> list[bytes]:
        return self._splitter.next_batch(most)

    def push(self, pieces: Sequence[bytes]) -> Awaitable[None] | None:
        """Send pieces of length-prefixed responses. Return an awaitable if the stream is full."""
        self._start()
        for piece in pieces:
            self.stream.write(piece)
        return self.write_parts() if self.stream.queue else None

    def produce(self, producer: Producer) -> Awaitable[None] | None:
        self._start()
        self.stream.produce(producer)
        return self.write_parts() if self.stream.queue else None

    def window(self) -> int:
        return self.stream.room

    def _start(self) -> None:
        if not self.stream.responded:
            self.stream.respond(RESPONSE_HEADERS)

    async def send(self, messages: Sequence[bytes]) -> None:
        """Send responses, and wait until the stream is writable again."""
        self._start()
        if len(messages) == 1 and len(messages[0]) >= NO_COPY_BYTES:
            with self._unread.sending(self.stream, messages[0]):
                await self.write_parts(len(messages[0]).to_bytes(PREFIX_BYTES, "big"), messages[0])
        else:
            await self.write_parts(framed(messages))

    def end(self, status: Status) -> None:
        self.finish(_last_section(status, started=self.stream.responded))


class RpcDuplex:
    """A streaming call that is served by callbacks (`pipelined.Duplex`)."""

    __slots__ = ("_connection", "_splitter", "_stream", "on_change", "peer")

    def __init__(
        self, connection: GrpcConnection, stream: Stream, limit: int, encoding: bytes
    ) -> None:
        self.peer = connection.peer
        self.on_change: Callable[[], None] = nothing
        self._connection = connection
        self._stream = stream
        self._splitter = Splitter(limit, encoding)
        stream.on_change = self._changed

    def _changed(self) -> None:
        # Notify once per batch of frames: each request may come in a frame of its own, and Go's
        # client resets the stream right after half-closing it.
        self._connection.after_frames(self.on_change)

    @property
    def common_name(self) -> str:
        return self._connection.common_name

    def abort(self) -> None:
        self._connection.abort()

    @property
    def closed(self) -> bool:
        return self._stream.closed

    @property
    def full(self) -> bool:
        return bool(self._stream.queue)

    def take(self, most: int) -> list[bytes] | None:
        stream = self._stream
        splitter = self._splitter
        while (first := splitter.next()) is None:
            if not stream.unread:
                if stream.ended:
                    splitter.finish()
                    return None
                stream.keep(splitter.pending - stream.kept)
                return []
            splitter.feed(stream.read())
        return [first, *splitter.next_batch(most - 1)] if splitter.pending else [first]

    def write(self, responses: bytes) -> None:
        if not self._stream.responded:
            self._stream.respond(RESPONSE_HEADERS)
        self._stream.write(responses)

    def end(self, status: Status) -> None:
        self._stream.on_change = nothing
        if not self._stream.closed:
            self._stream.finish(_last_section(status, started=self._stream.responded))


def _last_section(status: Status, *, started: bool) -> bytes:
    if not started:
        return RESPONSE_HEADERS + status_fields(status)
    return status_fields(status) if status.code else OK_TRAILERS


class Http2Exchange(AsyncStream, Exchange):
    """A request that is not gRPC."""

    def __init__(self, stream: Stream, peer: str, *, secure: bool) -> None:
        AsyncStream.__init__(self, stream)
        Exchange.__init__(self)
        assert stream.head is not None
        self.method = stream.head.method.decode("latin-1")
        path, _, self.query = stream.head.path.decode("latin-1").partition("?")
        self.path = unquote(path)
        self.fields = stream.head.fields
        if stream.head.authority:
            self.fields = [(b"host", stream.head.authority), *self.fields]
        self.secure = secure
        self.peer = peer

    async def read(self) -> bytes:
        return await self.read_piece()

    def expect(self, size: int) -> None:
        if size > 0:
            self.stream.widen(size)

    async def start(self, status: int, fields: Iterable[Field], length: int | None = None) -> None:
        self.started = True
        block = STATUS_200 if status == 200 else literal(b":status", b"%d" % status)
        if length is not None:
            block += literal(b"content-length", b"%d" % length)
        block += b"".join(literal(name, value) for name, value in (*fields, *self.added))
        self.stream.respond(block)

    async def write(self, data: bytes) -> None:
        if self.method != "HEAD":
            await self.write_parts(data)

    async def end(self) -> None:
        self.finish()

    def abort(self) -> None:
        self.stream.abort()

    def progress(self) -> tuple[float, int]:
        return self.stream.progress()
