"""Streaming calls: requests from a JSON body, results as lines (HTP-11).

Each response message is one line, sent as soon as it is there. Requests are taken from the body as
they arrive, so a client may send further ones after it has seen results.

If the body is not JSON, a streaming call hangs in etcd. Here it fails, before or after the first
result.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import lru_cache
from typing import Final
from weakref import WeakValueDictionary

from google.protobuf.message import Message

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.api.rpcs import Rpc
from kvstore.server.client_port.exchange import Exchange
from kvstore.server.client_port.messages import unframed
from kvstore.server.client_port.unread import UnreadResponses
from kvstore.server.gateway import convert
from kvstore.server.gateway.json_in import BadJson
from kvstore.server.gateway.json_stream import Splitter, TooLong
from kvstore.server.gateway.status import HTTP_STATUS, OK_HEADERS, error_headers, error_line
from kvstore.server.http2.sending import BATCH_BYTES, Producer
from kvstore.server.scheduling.scheduler import Work

STEP_BYTES: Final = 4096
"""Bytes of a body that are scanned in one step. At worst (all brackets) that takes 1.5 ms."""

SHARED_LINES: Final = 64
"""Number of recent short lines that are kept, because all watchers of a key get the same ones."""

_RESULT: Final = b'{"result":%b}\n'


def too_long(limit: int) -> EtcdError:
    return EtcdError(
        Status(
            Code.RESOURCE_EXHAUSTED, f"received message larger than max (more than {limit} bytes)"
        )
    )


class Requests:
    """The requests of a client-streaming call, from a body that is a sequence of JSON objects."""

    def __init__(
        self, route: Rpc, exchange: Exchange, limit: int, converter: convert.Converter
    ) -> None:
        self._converter = converter
        self._route = route
        self._exchange = exchange
        self._limit = limit
        self._splitter = Splitter(limit)
        self._piece = b""
        self._at = 0
        """Bytes of the current piece that the splitter already has."""
        self._ended = False

    async def next(self) -> bytes | None:
        """Return the next serialized request, or None at the end.

        Raises EtcdError for an invalid request, once all earlier requests are returned.
        """
        while (request := self._split()) is None:
            if self._at >= len(self._piece):
                if self._ended:
                    return None
                self._piece = await self._exchange.read()
                self._at = 0
                self._ended = not self._piece
            part = self._piece[self._at : self._at + STEP_BYTES]
            self._at += len(part)
            self._splitter.feed(part)
            await self._converter.scheduler.turn()
        return await self._converter.request(self._route, request)

    def _split(self) -> bytes | None:
        try:
            request = self._splitter.next()
            if request is None and self._ended and self._at >= len(self._piece):
                self._splitter.finish()
        except BadJson as error:
            text = f"failed to decode request: {error}"
            raise EtcdError(Status(Code.INVALID_ARGUMENT, text)) from None
        except TooLong:
            raise too_long(self._limit) from None
        return request


class SingleRequest:
    """The only request of a server-streaming call."""

    def __init__(self, message: bytes) -> None:
        self._message: bytes | None = message

    async def next(self) -> bytes | None:
        message, self._message = self._message, None
        return message


@dataclass(slots=True, weakref_slot=True)
class Line:
    """The JSON of a response. Unlike bytes, it can be referred to weakly."""

    text: bytes


_LINES: Final[WeakValueDictionary[bytes, Line]] = WeakValueDictionary()
"""The large lines that are being sent, by the hash of their message. All watchers of a key get the
same messages, so they share one conversion and its memory."""


def short_line(kind: type[Message], message: bytes) -> bytes:
    return _RESULT % convert.short_response(kind, message)


_shared_line: Final[Callable[..., bytes]] = lru_cache(SHARED_LINES)(short_line)


class JsonStream:
    """A streaming call as the router sees it (`requests.Pipe`): one line for each response."""

    def __init__(
        self,
        response: type[Message],
        exchange: Exchange,
        requests: Requests | SingleRequest,
        converter: convert.Converter,
        unread: UnreadResponses,
    ) -> None:
        self._converter = converter
        self._unread = unread
        self.peer = exchange.peer
        self.abort = exchange.abort
        self._response = response
        self._exchange = exchange
        self._requests = requests
        self._started = False

    async def receive(self) -> bytes | None:
        return await self._requests.next()

    def ready(self, most: int) -> list[bytes]:
        """Return no requests: each must be converted first, which may take a while."""
        return []

    def push(self, pieces: Sequence[bytes]) -> Awaitable[None] | None:
        """Write short responses at once. Return an awaitable that sends the others, if any."""
        messages = unframed(b"".join(pieces))
        for sent, message in enumerate(messages):
            if not (
                self._started
                and len(message) <= convert.INLINE_RESPONSE_BYTES
                and (not sent or self._converter.scheduler.has_time())
                and self._exchange.try_write(_shared_line(self._response, message))
            ):
                return self.send(messages[sent:])
        return None

    def produce(self, producer: Producer) -> Awaitable[None]:
        sending = asyncio.ensure_future(self._send_whole(producer))
        sending.add_done_callback(lambda _: producer.close())
        return sending

    def window(self) -> int:
        return convert.STEP_BYTES

    async def _send_whole(self, producer: Producer) -> None:
        """Read a producer to its end, because JSON cannot be made from a part of a message."""
        async with self._converter.turn(producer.size):
            lines = [await self._line(each) for each in await self._read(producer)]
        await self._write(lines)

    async def _read(self, producer: Producer) -> Sequence[bytes]:
        pieces = []
        while not producer.is_done:
            pieces.append(producer.read(BATCH_BYTES))
            await self._converter.scheduler.turn(Work.WATCHES)
        return () if producer.error else unframed(b"".join(pieces))

    async def send(self, messages: Sequence[bytes]) -> None:
        size = sum(map(len, messages))
        async with self._converter.turn(size) if size > convert.STEP_BYTES else nullcontext():
            lines = [await self._line(each) for each in messages]
        await self._write(lines)

    async def _line(self, message: bytes) -> Line:
        await self._converter.scheduler.turn(Work.WATCHES)
        key = b""
        if len(message) > convert.STEP_BYTES:
            key = self._response.__name__.encode() + hashlib.sha256(message).digest()
        line = _LINES.get(key)
        if line is None:
            text = await self._converter.response(self._response, message)
            line = Line(_RESULT % text)
            if key:
                _LINES[key] = line
        return line

    async def _write(self, lines: Sequence[Line]) -> None:
        """Write each line as an HTTP chunk of its own: etcd3gw parses a chunk as one document."""
        unread = [self._unread.add(self._exchange, line.text, is_line=True) for line in lines]
        try:
            await self._start(200, OK_HEADERS)
            for line in lines:
                await self._exchange.write(line.text)
        except Exception:  # an error line cannot follow a part of a line
            self._exchange.abort()
            raise
        finally:
            for response in unread:
                self._unread.discard(response)

    async def end(self, status: Status) -> None:
        """End the response. Before the first line, an error also sets the HTTP status."""
        if status.code is Code.OK:
            await self._start(200, OK_HEADERS[:1])
        else:
            await self._start(HTTP_STATUS[status.code], error_headers(status))
            await self._exchange.write(error_line(status).encode())
        await self._exchange.end()

    async def _start(self, status: int, fields: list[tuple[bytes, bytes]]) -> None:
        if not self._started:
            self._started = True
            await self._exchange.start(status, fields)
