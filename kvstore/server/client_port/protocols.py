"""The asyncio protocols that detect a connection's HTTP version and that serve HTTP/2."""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from kvstore.server.client_port.connection import GrpcConnection
from kvstore.server.client_port.http1 import Http1Protocol
from kvstore.server.client_port.site import Site
from kvstore.server.containment import contain, contained
from kvstore.server.http2.frames import FRAME_BYTES, PING, PREFACE, frame
from kvstore.server.http2.sending import BATCH_BYTES, nothing
from kvstore.server.scheduling.coalescing import PING_ACK_DELAY_S, WriteCoalescer
from kvstore.server.scheduling.scheduler import Work
from kvstore.server.sockets import end_sending, peer_of

if TYPE_CHECKING:
    from kvstore.server.client_port.listener import Listener
    from kvstore.server.client_port.secure import Door

HELD_BYTES: Final = 16_384
"""Most bytes read from a connection while the listener holds it (`Listener.hold`)."""

DETECTION_S: Final = 10.0
"""Time for a client to send enough bytes to detect its protocol, seconds."""

TICK_S: Final = 1.0
"""Interval at which the timeouts of all connections are checked, seconds."""

BUFFER_BYTES: Final = 1 << 17
"""Size of a connection's write buffer, in this process and again in the kernel. A watch event
queues after these bytes, but can overtake the rest of a long response."""

BUSY_CLIENT_GAP_S: Final = PING_ACK_DELAY_S / 2
"""PING acknowledgements are delayed (`PING_ACK_DELAY_S`) only if a client's requests come at most
this far apart. With fewer requests, a separate write for them would cost more than the delay
saves."""

LINGER_S: Final = 2.0
"""Time for the client to close a connection after the server has half-closed it, seconds."""

DRAIN_ACK_S: Final = 0.5
"""Time for a client to acknowledge the first GOAWAY before it gets the final one, seconds."""

log = logging.getLogger(__name__)


class ProtocolDetector(asyncio.Protocol):
    """Reads a connection's first bytes, and hands it to the HTTP/2 or HTTP/1.1 protocol."""

    def __init__(
        self,
        listener: Listener,
        site: Site,
        coalescer: WriteCoalescer,
        *,
        http1: bool,
        previous: Door | None = None,
    ) -> None:
        """`previous` is the TLS layer, which this protocol replaces in the listener."""
        self._listener = listener
        self._site = site
        self._coalescer = coalescer
        self._http1 = http1
        self._previous = previous
        self._data = b""
        self._deferred = False
        self._transport: asyncio.Transport
        self._timer: asyncio.TimerHandle

    @contained
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._listener.replaced(self._previous, self)
        self._previous = None
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(DETECTION_S, transport.close)

    def data_received(self, data: bytes) -> None:
        self._data += data
        if len(self._data) < len(PREFACE) and PREFACE.startswith(self._data):
            return
        self._timer.cancel()
        transport = self._transport
        if self._listener.held and not self._asks_for_metrics():
            self._deferred = True
            if len(self._data) > HELD_BYTES:  # until then, read on to notice a disconnect
                transport.pause_reading()
            return
        self._deferred = False
        protocol: Http2Protocol | Http1Protocol
        if self._data.startswith(PREFACE) or not self._http1:
            protocol = Http2Protocol(self._listener, self._site, self._coalescer)
        else:
            protocol = Http1Protocol(self._listener, self._site, self._coalescer)
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        self._listener.replaced(self, protocol)
        if self._listener.held:  # no other request may follow the scrape
            self._data = self._data[:-2] + b"Connection: close\r\n\r\n"
        protocol.data_received(self._data)

    def _asks_for_metrics(self) -> bool:
        complete = self._data.find(b"\r\n\r\n") == len(self._data) - 4
        return self._http1 and complete and self._data.startswith(b"GET /metrics ")

    def release(self) -> None:
        """Resume a connection that has waited because of `Listener.hold`."""
        if self._deferred and not self._transport.is_closing():
            self._transport.resume_reading()
            self.data_received(b"")

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, error: Exception | None) -> None:
        self._listener.closed(self)
        self._timer.cancel()

    @property
    def idle(self) -> bool:
        return True

    def drain(self) -> None:
        self._transport.close()

    def abort(self) -> None:
        self._transport.abort()

    def tick(self, now: float) -> None:
        """Do nothing: the detection has a timer of its own."""


class Http2Protocol(asyncio.Protocol):
    """Connects a `GrpcConnection` to an asyncio transport."""

    def __init__(self, listener: Listener, site: Site, coalescer: WriteCoalescer) -> None:
        self.connection = GrpcConnection(
            site.heads,
            max_streams=site.limits.max_streams,
            ping_s=site.limits.ping_s,
            upload_memory=site.upload_memory,
            unread=site.unread_responses,
        )
        self._listener = listener
        self._site = site
        self._coalescer = coalescer
        self._unparsed = b""
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport
        self._secure = False
        self._received_at = self._loop.time()
        self._flushed_input_at = 0.0
        """The value of `_received_at` at the last write."""
        self._pinged_at = 0.0
        """When the server last sent a keepalive ping; 0 if never."""
        self._keepalive_timer: asyncio.TimerHandle | None = None
        self._draining = self._failed = self._closing = self._has_requested = self._deferred = False
        self._pushing = False
        self._buffered = 0
        """Bytes in the write buffer when it became full; 0 while it is not."""
        self._linger_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self.size_buffer()
        self.connection.peer = peer_of(transport.get_extra_info("peername"))
        self.connection.on_output = self._flush_soon
        self.connection.clock = self._loop.time
        self.connection.abort = transport.abort
        flush_lazy = self.connection.flush_lazy
        self.connection.on_lazy_output = partial(self._coalescer.lazily, self, flush_lazy)
        self._secure = transport.get_extra_info("ssl_object") is not None
        self.connection.common_name = self._site.common_name(transport)
        if self._secure:
            # etcd serves TLS with Go's HTTP server, which differs from grpc-go's in these two ways.
            self.connection.limiter.ping_s = 0.0
            self.connection.announces_unlimited = True

    def size_buffer(self) -> None:
        """Buffer only one frame while the port's connections buffer too much together."""
        is_small = self._listener.has_small_buffers
        self._transport.set_write_buffer_limits(1 if is_small else BUFFER_BYTES)
        self.connection.batch_bytes = FRAME_BYTES if is_small else BATCH_BYTES

    def _note_buffered(self, size: int) -> None:
        change = size - self._buffered
        self._buffered = size
        self._listener.note_buffered(change)

    def _flush_soon(self) -> None:
        self._coalescer.flush_soon(self)

    def data_received(self, data: bytes) -> None:
        self._received_at = self._loop.time()
        if self._unparsed:
            data = self._unparsed + data
        self._unparsed = data
        if self._deferred:
            self._transport.pause_reading()
        elif self._coalescer.scheduler.has_time():
            self._coalescer.run(self._handle)
        else:
            self._defer(busy=False)

    def _defer(self, *, busy: bool) -> None:
        if not self._deferred:
            self._deferred = True
            self._coalescer.defer(self, busy=busy)

    def go_on(self) -> None:
        self._deferred = False
        if self._transport.is_closing():
            return
        self._coalescer.run(self._handle)
        if not (self._deferred or self.connection.paused):
            self._transport.resume_reading()

    def _handle(self) -> None:
        connection = self.connection
        data = self._unparsed
        should_parse = not connection.requests
        if should_parse:
            self._unparsed = data[connection.receive(data, self._received_at) :]
        self._serve()
        if connection.busy if should_parse else self._unparsed:
            self._defer(busy=True)

    def _serve(self) -> None:
        connection = self.connection
        if not connection.requests:
            return
        if not self._has_requested:
            self._has_requested = True
            self._listener.note_request(self)
        if self._site.serve(connection, self._coalescer.scheduler, secure=self._secure):
            self._defer(busy=True)

    def flush(self) -> None:
        connection = self.connection
        transport = self._transport
        if self._received_at - self._flushed_input_at > BUSY_CLIENT_GAP_S:
            connection.flush_lazy()
        self._flushed_input_at = self._received_at
        data = connection.take()
        if self._closing or transport.is_closing():
            return
        transport.write(data)
        if connection.failure is not None and not self._failed:
            self._failed = True
            self._site.failed(connection.failure, connection.peer)
        if connection.over or (self._draining and self.idle):
            self._close_gracefully()
            return
        if connection.can_send_more and not self._pushing:
            self._pushing = True
            self._coalescer.scheduler.submit(Work.READS, self._send_more, served=True)
        if connection.requests:  # uploads that had waited for memory
            self._defer(busy=True)

    @contained
    def _send_more(self) -> bool:
        self._pushing = False
        self.connection.push()
        self._coalescer.flush()  # writing is most of the work, so do it in this time slice
        return False

    def _close_gracefully(self) -> None:
        """Half-close the connection. Close it fully when the client does, or after `LINGER_S`.

        If a socket is closed with unread data in it, the client loses what it has not read yet.
        """
        self._closing = True
        if self._transport.can_write_eof():
            end_sending(self._transport)
            self._linger_timer = self._loop.call_later(LINGER_S, self._transport.close)
        else:
            self._transport.close()

    def eof_received(self) -> bool:
        return False

    @contained
    def pause_writing(self) -> None:
        self.connection.pause()
        self._transport.pause_reading()
        self._note_buffered(self._transport.get_write_buffer_size())

    @contained
    def resume_writing(self) -> None:
        self._received_at = self._loop.time()  # the client is reading, so it is alive
        self._note_buffered(0)
        self._transport.resume_reading()
        self.connection.resume()

    def connection_lost(self, error: Exception | None) -> None:
        self._listener.closed(self)
        self._note_buffered(0)
        self.connection.lost()
        self.connection.on_output = nothing
        self.connection.on_lazy_output = None
        for timer in (self._keepalive_timer, self._linger_timer):
            if timer is not None:
                timer.cancel()

    @property
    def idle(self) -> bool:
        """Whether no request is under way, or expected before the final GOAWAY."""
        return self.connection.idle and not self.connection.drain_pending

    def drain(self) -> None:
        """Send GOAWAY. Requests that the client has already sent are still served."""
        self._draining = True
        self.connection.announce_drain()
        self._loop.call_later(DRAIN_ACK_S, contain, self, self.connection.drain)

    def abort(self) -> None:
        self._transport.abort()

    def tick(self, now: float) -> None:
        """Check the keepalive, adjust the initial window, and expire stalled uploads."""
        self._keep_alive(now)
        self.connection.adjust_first_window()
        self.connection.expire(now)

    @contained
    def _keep_alive(self, now: float) -> None:
        """Ping or disconnect a silent client. Set a timer if that is due before the next tick."""
        limits = self._site.limits
        pinged = self._pinged_at > self._received_at
        is_off = limits.keepalive_s <= 0 or limits.keepalive_timeout_s <= 0  # as in etcd
        if is_off or self._transport.is_closing():
            return
        due_at = self._received_at + limits.keepalive_s
        if pinged:
            due_at = self._pinged_at + limits.keepalive_timeout_s
        if now < due_at:
            if due_at - now < TICK_S:
                if self._keepalive_timer is not None:
                    self._keepalive_timer.cancel()
                self._keepalive_timer = self._loop.call_at(due_at, self._keep_alive, due_at)
        elif pinged:
            log.info("lost a silent client", extra={"remote": self.connection.peer})
            self._transport.abort()
        else:
            self._pinged_at = self._loop.time()
            self.connection.emit(frame(PING, 0, 0, bytes(8)))
