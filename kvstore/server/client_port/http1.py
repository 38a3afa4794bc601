"""HTTP/1.1: the gateway, metrics, health checks and browsers.

The library `h11` parses header sections (`http1_heads`) and chunked bodies. A request is served in
a task, unless the application has left a shortcut for its header section (`Exchange.remember`).

The connection is read while a response is under way, so a client that leaves is noticed at once.
"""

from __future__ import annotations

import asyncio
import math
import re
from functools import partial
from typing import TYPE_CHECKING, Final

import h11

from kvstore.server.client_port.exchange import SHORT_BYTES, WRITE_BYTES, HttpApp
from kvstore.server.client_port.http1_exchange import Http1Exchange
from kvstore.server.client_port.http1_heads import RequestHead, refusal
from kvstore.server.client_port.websocket import WebsocketProtocol
from kvstore.server.containment import contain, contained
from kvstore.server.cycles import drop_traceback
from kvstore.server.http2.head import MAX_LIST_BYTES
from kvstore.server.scheduling.coalescing import WriteCoalescer
from kvstore.server.scheduling.scheduler import Work
from kvstore.server.sockets import end_sending, peer_of

if TYPE_CHECKING:
    from kvstore.server.client_port.listener import Listener
    from kvstore.server.client_port.site import Site

MAX_BODY_BYTES: Final = 16_777_216
"""Largest Content-Length, unless `Limits.body_bytes` is larger. A chunked body may be an endless
stream of requests, so only the application limits it."""

UNREAD_BYTES: Final = 1 << 16
"""Bytes of a body that are held for the application before its client must wait."""

IGNORED_BYTES: Final = 262_144
"""Bytes of a request body that are discarded after an early response, so that the connection can be
reused. Go's server has the same limit."""

HEADER_TIMEOUT_S: Final = 10.0
"""Timeout for a header section, and for the rest of a body that is being discarded, seconds."""

HALF_CLOSED_S: Final = 10.0
"""Time for a response to begin after the client has closed its sending side, seconds. Such a client
has usually gone, but only a write would tell."""

LINGER_S: Final = 2.0
"""Time for the client to close a connection after the server has half-closed it, seconds."""

_LINE_BREAKS: Final = b"\r\n"
"""Some clients send these after a body. A server should ignore them (RFC 9112, section 2.2)."""

_END_OF_HEAD: Final = re.compile(rb"\n\r?\n")


class Http1Protocol(asyncio.Protocol):
    """An HTTP/1.1 connection. If `closing` is set, it closes after the current response."""

    def __init__(self, listener: Listener, site: Site, coalescer: WriteCoalescer) -> None:
        self.closing = False
        self.moved_at = 0.0
        self.moved_bytes = 0
        self.peer = self.common_name = ""
        self.secure = False
        self._listener = listener
        self._site = site
        self._coalescer = coalescer
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport
        self._input = bytearray()
        """Bytes that have arrived, and are not processed yet."""
        self._searched = 0
        """Bytes of the input in which no end of a header section begins."""
        self._output = bytearray()
        """Bytes that wait for `flush`."""
        self._exchange: Http1Exchange | None = None
        """The request that is being answered."""
        self._arriving: RequestHead | None = None
        """The request whose body is being received. It may have its response already."""
        self._missing = 0
        """Bytes of that body that are still to come, by its Content-Length."""
        self._ignored = 0
        """Bytes of that body that were discarded."""
        self._half_closed_at = math.inf
        self._deferred = False
        self._begun_at = self._loop.time()
        """When the client began to send the current header section."""
        self._writable: asyncio.Future[None] | None = None
        self._linger_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        transport.set_write_buffer_limits(WRITE_BYTES // 2)
        self.peer = peer_of(transport.get_extra_info("peername"))
        self.secure = transport.get_extra_info("ssl_object") is not None
        self.common_name = self._site.common_name(transport)

    def data_received(self, data: bytes) -> None:
        if self._linger_timer is not None:
            return
        if not self._input and self._arriving is None:
            self._begun_at = self._loop.time()
        self._input += data
        self._coalescer.run(self._advance)

    def _advance(self, *, scheduled: bool = False) -> None:
        """Process the input until the current request blocks it or the time slice ends."""
        if self._deferred:
            self._transport.pause_reading()
            return
        begun = False
        try:
            while not (self._linger_timer or self._transport.is_closing()):
                if self._arriving is None and (self._exchange is not None or not self._input):
                    self._hold_input()
                    return
                if (begun or not scheduled) and not self._coalescer.scheduler.has_time():
                    self._defer(busy=begun)
                    return
                begun = True
                head = self._arriving or self._take_head()
                if head is None or not self._take_body(head):
                    return
        except h11.RemoteProtocolError as error:
            drop_traceback(error)
            self._bad_request(error.error_status_hint, str(error))

    def _defer(self, *, busy: bool) -> None:
        self._deferred = True
        self._coalescer.defer(self, busy=busy)
        if busy or len(self._input) > UNREAD_BYTES:  # most clients send no more, so save the call
            self._transport.pause_reading()

    def _hold_input(self) -> None:
        """Keep what follows a complete request until that has its response.

        It is not judged before then, because an error would be taken for that response.
        """
        if not self._input:
            return
        if self._exchange is not None and self._exchange.head.is_last:
            self._input.clear()  # RFC 9112, section 9.6
        elif len(self._input) > UNREAD_BYTES:
            self._transport.pause_reading()

    def _take_head(self) -> RequestHead | None:
        """Begin the next request, if its header section is complete."""
        data = self._input
        if data[0] in _LINE_BREAKS:
            data = self._input = data.lstrip(_LINE_BREAKS)
        found = _END_OF_HEAD.search(data, self._searched)
        if found is None:
            self._searched = max(0, len(data) - 2)
            if data and data[0] <= ord(" "):  # such as a TLS handshake, which has no lines
                raise h11.RemoteProtocolError("illegal request line")
            if len(data) > MAX_LIST_BYTES:
                raise h11.RemoteProtocolError("the header section is too large", 431)
            return None
        end = found.end()
        head, length = self._site.http1_heads.of(bytes(data[:end]), secure=self.secure)
        del data[:end]
        self._searched = self._ignored = 0
        self._missing = length
        if head.websocket is None:
            if length > MAX_BODY_BYTES and length > self._site.limits.body_bytes:
                raise h11.RemoteProtocolError("the body is too large", 413)
            self._listener.note_request(self)
            self._exchange = exchange = Http1Exchange(self, head, length)
            if head.shortcut is None or length > SHORT_BYTES or head.expects_continue:
                self.serve_in_task(exchange)
        self._arriving = head
        return head

    def _take_body(self, head: RequestHead) -> bool:
        """Process the next piece of a body. Return whether more of the input can be processed."""
        data = self._input
        if head.chunks is None:
            if piece := data[: self._missing]:
                del data[: self._missing]
                self._missing -= len(piece)
                self._on_body(piece)
            return not self._missing and self._on_complete(head)
        if data:
            head.chunks.receive_data(bytes(data))
            data.clear()
        event = head.chunks.next_event()
        if type(event) is h11.Data:
            self._on_body(event.data)
            return True
        if type(event) is not h11.EndOfMessage:
            return False
        data += head.chunks.trailing_data[0]
        return self._on_complete(head)

    def _on_body(self, data: bytes | bytearray) -> None:
        if self._exchange is None:  # the response has been sent already
            self._ignored += len(data)
            if self._ignored > IGNORED_BYTES:
                self._close_gracefully()
        elif self._exchange.arrived(data) > UNREAD_BYTES:
            self._transport.pause_reading()

    def _on_complete(self, head: RequestHead) -> bool:
        """Handle the end of a request. Return whether the connection still speaks HTTP."""
        self._arriving = None
        if head.websocket is not None:
            self._switch_to_websocket(head.websocket)
            return False
        exchange = self._exchange
        if exchange is not None:
            exchange.complete()
            if exchange.work is None and not (self._writable is None and exchange.take_shortcut()):
                self.serve_in_task(exchange)
        return True

    def serve_in_task(self, exchange: Http1Exchange, app: HttpApp | None = None) -> None:
        exchange.work = task = self._site.run(self, self._site.serve_http(exchange, app))
        task.add_done_callback(self._on_task_done)

    @contained
    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if self._exchange is None or self._exchange.work is not task:
            return
        self.flush()
        if task.cancelled() or task.exception() is not None:
            self._exchange = None
            self._transport.abort()  # the client must see that the response is incomplete
        else:
            self.finish(self._exchange)

    def finish(self, exchange: Http1Exchange) -> None:
        """Continue with the next request, or discard the rest of this one's body."""
        self._exchange = None
        if self.closing or not exchange.ended:
            self._close_gracefully()
        elif self._input or self._arriving is not None:
            self._begun_at = self._loop.time()
            if not self._deferred:
                self._transport.resume_reading()
                # The caller may be the state machine, which must not be entered again.
                self._coalescer.soon(partial(contain, self, self._advance))
        else:
            self.consumed()

    def _cancel(self) -> None:
        exchange, self._exchange = self._exchange, None
        if exchange is not None and exchange.work is not None:
            exchange.work.cancel()

    def _bad_request(self, status: int, cause: str) -> None:
        """Answer a request that cannot be served, if that is still possible, and hang up."""
        if self._exchange is not None:
            is_answered = self._exchange.started
        else:
            is_answered = self._arriving is not None
        self._cancel()
        if not is_answered:
            self.write(refusal(status, cause))
        self._close_gracefully()

    def _switch_to_websocket(self, request: h11.Request) -> None:
        self.flush()
        protocol = WebsocketProtocol(
            self._listener, self._site, self._coalescer, request, self.peer, secure=self.secure
        )
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        self._listener.replaced(self, protocol)
        self._listener.note_request(protocol)
        rest = bytes(self._input)
        self._input.clear()
        if rest:
            protocol.data_received(rest)

    def will_close(self, exchange: Http1Exchange) -> bool:
        """Return whether the connection will close after the response that begins now."""
        if exchange.head.is_last or exchange.awaits_continue or self._missing > IGNORED_BYTES:
            self.closing = True
        return self.closing

    def go_on(self) -> None:
        self._deferred = False
        self.consumed()
        self._advance(scheduled=True)

    def _close_gracefully(self) -> None:
        """Half-close the connection. Close it fully when the client does, or after `LINGER_S`."""
        self.closing = True
        self.flush()
        self._input.clear()
        self._searched = 0
        self._arriving = None
        self._transport.resume_reading()
        if self._transport.can_write_eof():
            end_sending(self._transport)
            self._linger_timer = self._linger_timer or self._loop.call_later(
                LINGER_S, self._transport.close
            )
        else:
            self._transport.close()

    def eof_received(self) -> bool:
        """The client has closed its sending side. It may still read a response."""
        self.flush()
        if self._deferred and not self.secure:
            self._transport.pause_reading()  # `go_on` resumes, and then the end is reported again
            return True
        exchange = self._exchange
        if self._arriving is not None or (exchange is None and self._searched):
            self._bad_request(400, "the connection ends in the middle of the request")
            return False
        if exchange is None or exchange.waits:
            return False
        self.closing = True
        self._half_closed_at = min(self._half_closed_at, self._loop.time())
        return not self.secure

    def connection_lost(self, error: Exception | None) -> None:
        self._listener.closed(self)
        self._cancel()
        if self._linger_timer is not None:
            self._linger_timer.cancel()
        self.resume_writing()

    def write(self, data: bytes) -> None:
        """Send short data, together with all that is produced in this iteration of the loop."""
        if not self._output:
            self._coalescer.flush_soon(self)
        self._output += data
        if len(self._output) > WRITE_BYTES // 2:  # only the transport can tell that it is full
            self.flush()

    def flush(self) -> None:
        output, self._output = self._output, bytearray()
        if output and not self._transport.is_closing():
            self._transport.write(output)

    async def write_in_pieces(self, *parts: bytes) -> None:
        """Write long parts, each piece once the connection is writable."""
        self.flush()
        for part in parts:
            for start in range(0, len(part), WRITE_BYTES):
                if self._transport.is_closing():
                    return
                self._transport.write(memoryview(part)[start : start + WRITE_BYTES])
                await self.writable()
                self.moved_at = self._loop.time()
                self.moved_bytes += WRITE_BYTES
                await self._coalescer.scheduler.turn(Work.READS)

    @contained
    def pause_writing(self) -> None:
        self._writable = self._loop.create_future()

    @contained
    def resume_writing(self) -> None:
        writable, self._writable = self._writable, None
        if writable is not None and not writable.done():
            writable.set_result(None)

    @property
    def is_writable(self) -> bool:
        return self._writable is None

    async def writable(self) -> None:
        if self._writable is not None:
            await asyncio.shield(self._writable)

    def consumed(self) -> None:
        """Resume reading, unless a buffer is full or input is deferred."""
        exchange = self._exchange
        full = exchange is not None and max(exchange.unread, len(self._input)) > UNREAD_BYTES
        if not (full or self._deferred):
            self._transport.resume_reading()

    @property
    def idle(self) -> bool:
        return self._exchange is None

    def drain(self) -> None:
        self.closing = True
        if self._exchange is None:
            self.flush()
            self._transport.close()

    def abort(self) -> None:
        self._transport.abort()

    def tick(self, now: float) -> None:
        """End the connection of a client that has gone, or does not complete its request."""
        exchange = self._exchange
        if exchange is None:
            is_incomplete = not self._deferred and (self._input or self._arriving)
            if is_incomplete and now - self._begun_at > HEADER_TIMEOUT_S:
                self._bad_request(408, f"the request is incomplete after {HEADER_TIMEOUT_S:g} s")
        elif not exchange.started and now - self._half_closed_at > HALF_CLOSED_S:
            self._transport.abort()
        elif exchange.work is None:  # the application limits the time and memory of a slow body
            self.serve_in_task(exchange)
