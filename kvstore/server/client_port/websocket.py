"""Websockets, implemented with the library `wsproto`.

An application sees an `Exchange`. Each message of the client is a piece of the request's body, and
each line of the response is a message. Compression is not offered, so a small message cannot
inflate.
"""

from __future__ import annotations

import asyncio
import codecs
from collections import deque
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

import h11
from wsproto import ConnectionType, WSConnection, events
from wsproto.utilities import ProtocolError, RemoteProtocolError

from kvstore.server.client_port.exchange import WRITE_BYTES, Exchange, Field
from kvstore.server.client_port.http1_heads import origin_form, refusal
from kvstore.server.containment import contained
from kvstore.server.scheduling.coalescing import WriteCoalescer

if TYPE_CHECKING:
    from kvstore.server.client_port.listener import Listener
    from kvstore.server.client_port.site import Site

MAX_MESSAGE_BYTES: Final = 16_777_216
"""Longest message of a client, unless `Limits.body_bytes` is larger."""
UNREAD_BYTES: Final = 1 << 20
"""Bytes of messages that are held for the application before the client must wait."""
PART_BYTES: Final = 200
"""Memory overhead counted for each message and each fragment."""

NORMAL: Final = 1000
TOO_BIG: Final = 1009
"""Websocket close codes."""


class Websocket(Exchange):
    """One websocket. Its task is cancelled when the client closes it."""

    def __init__(
        self, protocol: WebsocketProtocol, request: h11.Request, peer: str, *, secure: bool
    ) -> None:
        super().__init__()
        self.method = "GET"
        path, _, self.query = origin_form(request.target).partition("?")
        self.path = unquote(path)
        self.fields = list(request.headers)
        self.secure = secure
        self.peer = peer
        self.waits = True
        self._protocol = protocol
        self._moved_at = 0.0
        self._moved_bytes = 0

    @property
    def is_websocket(self) -> bool:
        return True

    @property
    def subprotocols(self) -> list[str]:
        offered = self.field(b"sec-websocket-protocol").decode("latin-1")
        return [name.strip() for name in offered.split(",") if name.strip()]

    def accept(self, subprotocol: str | None = None) -> None:
        """Complete the websocket handshake. Otherwise the client gets a plain HTTP response."""
        self.started = True
        self._protocol.accept(subprotocol)

    async def read(self) -> bytes:
        return await self._protocol.message() or b"\n"  # an empty piece would end the body

    async def start(self, status: int, fields: Iterable[Field], length: int | None = None) -> None:
        if not self.started:
            self.started = True
            headers = [*fields, *self.added, (b"connection", b"close")]
            if length is not None:
                headers.append((b"content-length", b"%d" % length))
            self._protocol.send(
                events.RejectConnection(status_code=status, headers=headers, has_body=True)
            )
            self._protocol.refused = True

    async def write(self, data: bytes) -> None:
        if self._protocol.refused:
            self._protocol.send(events.RejectData(data=data, body_finished=False))
            return
        # Each write is one line, and becomes one message.
        line = memoryview(data)[:-1] if data.endswith(b"\n") else memoryview(data)
        decoder = codecs.getincrementaldecoder("utf-8")()
        for start in range(0, len(line), WRITE_BYTES):
            is_last = start + WRITE_BYTES >= len(line)
            text = decoder.decode(line[start : start + WRITE_BYTES], is_last)
            self._protocol.send(events.TextMessage(data=text, message_finished=is_last))
            await self._protocol.writable()
            self._moved_at = asyncio.get_running_loop().time()
            self._moved_bytes += len(text)

    def try_write(self, data: bytes) -> bool:
        if not self._protocol.is_writable:
            return False
        self._protocol.send(events.TextMessage(data=data.removesuffix(b"\n").decode()))
        return True

    async def end(self) -> None:
        if self._protocol.refused:
            self._protocol.send(events.RejectData(data=b"", body_finished=True))
        else:
            self._protocol.send(events.CloseConnection(code=NORMAL))
        self._protocol.close()

    def abort(self) -> None:
        self._protocol.abort()

    def progress(self) -> tuple[float, int]:
        return self._moved_at, self._moved_bytes


class WebsocketProtocol(asyncio.Protocol):
    """The connection of a websocket, from its opening request on.

    `refused` is set if the application has sent an HTTP response instead of accepting.
    """

    def __init__(
        self,
        listener: Listener,
        site: Site,
        coalescer: WriteCoalescer,
        request: h11.Request,
        peer: str,
        *,
        secure: bool,
    ) -> None:
        self.refused = False
        self._listener = listener
        self._site = site
        self._coalescer = coalescer
        self._request = request
        self._socket = WSConnection(ConnectionType.SERVER)
        self._peer = peer
        self._secure = secure
        self._task: asyncio.Task[None] | None = None
        self._transport: asyncio.Transport
        self._messages: deque[bytes] = deque()
        self._parts: list[bytes] = []
        self._size = 0
        self._unread = 0
        self._reader: asyncio.Future[None] | None = None
        self._writable: asyncio.Future[None] | None = None
        self._events: Iterator[events.Event] | None = None
        """Received events whose processing is deferred."""
        self._early: bytes | None = b""
        """Input that has arrived before the handshake is complete; None afterwards."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        request = self._request
        try:
            self._socket.initiate_upgrade_connection(list(request.headers), request.target)
            for _ in self._socket.events():
                pass
        except RemoteProtocolError as error:
            hint = error.event_hint
            assert isinstance(hint, events.RejectConnection)
            transport.write(refusal(hint.status_code, str(error), *hint.headers))
            transport.close()
            return
        except UnicodeError:
            cause = "the Host, Connection or Sec-WebSocket field of a websocket is not valid ASCII"
            transport.write(refusal(400, cause))
            transport.close()
            return
        exchange = Websocket(self, request, self._peer, secure=self._secure)
        exchange.common_name = self._site.common_name(transport)
        self._task = self._site.run(self, self._site.serve_http(exchange))
        self._task.add_done_callback(self._done)

    @contained
    def _done(self, task: asyncio.Task[None]) -> None:
        if task.cancelled():
            self._transport.close()

    def accept(self, subprotocol: str | None) -> None:
        self.send(events.AcceptConnection(subprotocol=subprotocol))
        early, self._early = self._early, None
        if early:
            self.data_received(early)

    def data_received(self, data: bytes) -> None:
        if self._early is not None:
            self._early += data
            self._transport.pause_reading()
            return
        try:
            self._socket.receive_data(data)
        except ProtocolError:
            self._transport.close()
            return
        if self._events is None:
            self._advance(self._socket.events())

    def _advance(self, arrived: Iterator[events.Event]) -> None:
        """Handle events until the time slice ends, and defer the rest."""
        self._events = None
        coalescer = self._coalescer
        try:
            for event in arrived:
                self._handle(event)
                if not coalescer.scheduler.has_time():
                    self._events = arrived
                    coalescer.defer(self, busy=True)
                    break
        except ProtocolError:
            self._transport.close()
        self._update_reading()

    def go_on(self) -> None:
        if self._events is not None and not self._transport.is_closing():
            self._advance(self._events)

    def flush(self) -> None:
        """Do nothing: this protocol writes its output at once."""

    def _update_reading(self) -> None:
        """Pause reading while input is deferred or a buffer is full; otherwise resume."""
        if self._events is not None or self._writable is not None or self._unread > UNREAD_BYTES:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def _handle(self, event: events.Event) -> None:
        if isinstance(event, events.Message):
            part = event.data.encode() if isinstance(event.data, str) else bytes(event.data)
            self._parts.append(part)
            self._size += len(part) + PART_BYTES
            if self._size > max(MAX_MESSAGE_BYTES, self._site.limits.body_bytes):
                self.send(events.CloseConnection(code=TOO_BIG))
                self._transport.close()
            elif event.message_finished:
                self._messages.append(b"".join(self._parts))
                self._unread += len(self._messages[-1]) + PART_BYTES
                self._parts = []
                self._size = 0
                _wake(self._reader)
        elif isinstance(event, events.Ping):
            self.send(event.response())
        elif isinstance(event, events.CloseConnection):
            self.send(event.response())
            self._transport.close()

    async def message(self) -> bytes:
        while not self._messages:
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader
        message = self._messages.popleft()
        self._unread -= len(message) + PART_BYTES
        self._update_reading()
        return message

    def send(self, event: events.Event) -> None:
        """Send an event, unless the websocket is closed."""
        if self._transport.is_closing():
            return
        self._transport.write(self._socket.send(event))

    def close(self) -> None:
        self._transport.close()

    @contained
    def pause_writing(self) -> None:
        self._writable = asyncio.get_running_loop().create_future()
        self._transport.pause_reading()  # each ping would add a pong to the full buffer

    @contained
    def resume_writing(self) -> None:
        writable, self._writable = self._writable, None
        _wake(writable)
        if not self._transport.is_closing():
            self._update_reading()

    @property
    def is_writable(self) -> bool:
        return self._writable is None

    async def writable(self) -> None:
        if self._writable is not None:
            await asyncio.shield(self._writable)

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, error: Exception | None) -> None:
        self._listener.closed(self)
        self.resume_writing()
        if self._task is not None:
            self._task.cancel()

    @property
    def idle(self) -> bool:
        """Whether the application has ended."""
        return self._task is None or self._task.done()

    def drain(self) -> None:
        """Do nothing: `GrpcRouter.stop` ends the websocket's call."""

    def abort(self) -> None:
        self._transport.abort()

    def tick(self, now: float) -> None:
        """Do nothing: a websocket has no timeouts."""


def _wake(future: asyncio.Future[None] | None) -> None:
    if future is not None and not future.done():
        future.set_result(None)
