"""Streaming calls: requests from a JSON body, results as lines (HTP-11).

Each response message is one line, sent as soon as it is there. Requests are taken from the body as
they arrive, so a client may send further ones after it has seen results.

If the body is not JSON, a streaming call hangs in etcd. Here it fails, before or after the first
result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from typing import Final

from google.protobuf.message import Message

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.api.rpcs import Rpc
from kvstore.server.front.exchange import Exchange
from kvstore.server.front.messages import unframed
from kvstore.server.front.unread import SMALL_BYTES, UnreadResponses
from kvstore.server.gateway.convert import request_message, response_json
from kvstore.server.gateway.json_in import BadJson
from kvstore.server.gateway.json_stream import Splitter, TooLong
from kvstore.server.gateway.status import HTTP_STATUS, error_headers, error_line
from kvstore.server.http2.sending import BATCH_BYTES, Producer
from kvstore.server.scheduling.scheduler import Scheduler, Work

STEP_BYTES: Final = 4096
"""Bytes of a body that are scanned in one step. At worst (all brackets) that takes 1.5 ms."""

COPIES: Final = 4
"""A response's memory, in multiples of its size: the message, its JSON, and the socket's buffer."""

OK_HEADERS: Final = [
    (b"content-type", b"application/json"),
    (b"grpc-metadata-content-type", b"application/grpc"),
]


def too_long(limit: int) -> EtcdError:
    return EtcdError(
        Status(
            Code.RESOURCE_EXHAUSTED, f"received message larger than max (more than {limit} bytes)"
        )
    )


class Requests:
    """The requests of a client-streaming call, from a body that is a sequence of JSON objects."""

    def __init__(
        self, route: Rpc, exchange: Exchange, limit: int, scheduler: Scheduler | None = None
    ) -> None:
        self._scheduler = scheduler or Scheduler()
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
            await self._scheduler.turn()
        return await request_message(self._route, request)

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


class JsonStream:
    """A streaming call as the router sees it (`requests.Pipe`): one line for each response."""

    def __init__(
        self,
        response: type[Message],
        exchange: Exchange,
        requests: Requests | SingleRequest,
        scheduler: Scheduler,
        unread: UnreadResponses,
    ) -> None:
        self._scheduler = scheduler
        self._unread = unread
        self.peer = exchange.peer
        self._response = response
        self._exchange = exchange
        self._requests = requests
        self._started = False

    async def receive(self) -> bytes | None:
        return await self._requests.next()

    def ready(self, most: int) -> list[bytes]:
        """Return no requests: each must be converted first, which may take a while."""
        return []

    def push(self, pieces: Sequence[bytes]) -> Awaitable[None]:
        return self.send(unframed(b"".join(pieces)))

    def produce(self, producer: Producer) -> Awaitable[None]:
        sending = asyncio.ensure_future(self._send_whole(producer))
        sending.add_done_callback(lambda _: producer.close())
        return sending

    def window(self) -> int:
        return 0 if self._exchange.unsent_bytes() else SMALL_BYTES

    async def _send_whole(self, producer: Producer) -> None:
        """Read a producer to its end, because JSON cannot be made from a part of a message."""
        await self._wait_for_room(producer.size)
        with self._unread.sending(self._exchange, COPIES * producer.size):
            pieces = []
            while not producer.is_done:
                pieces.append(producer.read(BATCH_BYTES))
                await self._scheduler.turn(Work.WATCHES)
            if producer.error is None:
                messages = unframed(b"".join(pieces))
                del pieces
                await self._write_lines(messages)

    async def send(self, messages: Sequence[bytes]) -> None:
        size = sum(map(len, messages))
        await self._wait_for_room(size)
        with self._unread.sending(self._exchange, COPIES * size):
            await self._write_lines(messages)

    async def _wait_for_room(self, size: int) -> None:
        if size > SMALL_BYTES:
            await self._unread.wait_for_room(COPIES * size)

    async def _write_lines(self, messages: Sequence[bytes]) -> None:
        """Write each line as an HTTP chunk of its own: etcd3gw parses a chunk as one document."""
        lines = []
        for message in messages:
            lines.append(b'{"result":%b}\n' % await response_json(self._response, message))
            await self._scheduler.turn(Work.WATCHES)
        await self._start(200, OK_HEADERS)
        for line in lines:
            await self._exchange.write(line)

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
