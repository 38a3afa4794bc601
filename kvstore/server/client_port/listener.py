"""One client port: accepts connections, enforces their limits, and closes them gracefully.

The socket is made in `kvstore.server.sockets`, so that errors name the address.
"""

import asyncio
import contextlib
import logging
import socket
from typing import Final, Protocol

from kvstore.server import sockets
from kvstore.server.client_port.protocols import TICK_S, Http2Protocol, ProtocolDetector
from kvstore.server.client_port.secure import Door
from kvstore.server.client_port.site import Site
from kvstore.server.containment import contain, report
from kvstore.server.problems import Problems
from kvstore.server.scheduling.coalescing import WriteCoalescer
from kvstore.tls.contexts import ServerTls

ACCEPTS_PER_ITERATION: Final = 100
"""Connections accepted in one iteration of the event loop."""

ACCEPT_RETRY_S: Final = 0.5
"""Pause after a failed accept, in which descriptors or memory may become free, seconds."""

KEPT_BYTES: Final = 2 << 30
"""Bytes of requests that all streams of a port may buffer. They pile up behind unread responses.
Above the limit, the connection with the most is closed."""

BUFFERED_BYTES: Final = 32 << 20
"""Bytes in the full write buffers of a port's HTTP/2 connections, from which all of them get small
buffers. Frozen clients would otherwise hold over 256 KiB each."""

FIRST_REQUEST_S: Final = 1.0
"""Time without a first request after which a connection may be evicted for a new one, seconds."""

STOP_GRACE_S: Final = 1.0
"""Time to send the remaining responses when the port is closed, seconds."""

_POLL_S: Final = 0.01

log = logging.getLogger(__name__)


class ClientProtocol(Protocol):
    """A client connection, as its listener sees it. It is `idle` if no request is under way."""

    @property
    def idle(self) -> bool: ...

    def drain(self) -> None:
        """Take no new requests, and tell the client."""

    def abort(self) -> None:
        """End the connection at once."""

    def tick(self, now: float) -> None:
        """Check the connection's timeouts."""


class Listener:
    """Serves a site on a listening socket from :meth:`start` to :meth:`stop`, once.

    Attributes:
        address: ``host:port``, or the path of a unix socket.
        port: the bound port; 0 for a unix socket.
        protocols: all connections.
        held: whether connections must wait; see `hold`.
        has_small_buffers: see `BUFFERED_BYTES`.
    """

    def __init__(
        self,
        site: Site,
        bound: socket.socket,
        coalescer: WriteCoalescer | None = None,
        *,
        http1: bool = True,
        max_connections: int = 0,
        max_kept: int = KEPT_BYTES,
        tls: ServerTls | None = None,
        plain: bool = True,
    ) -> None:
        """Take over a socket that is already listening.

        Args:
            coalescer: shared by all ports of a process; by default this one has its own.
            http1: serve HTTP/1.1 in addition to HTTP/2.
            max_connections: at this limit, a new client replaces one that has sent no request
                within `FIRST_REQUEST_S`, or else waits in the kernel's queue; 0 means no limit.
            max_kept: see `KEPT_BYTES`.
            tls: the TLS settings; None turns TLS off.
            plain: also serve clients without TLS.
        """
        self.address = sockets.shown(bound)
        self.port: int = 0 if bound.family == socket.AF_UNIX else bound.getsockname()[1]
        self.protocols: dict[ClientProtocol, None] = {}
        self.held = False
        self.has_small_buffers = False
        self._buffered = 0
        self._site = site
        self._socket = bound
        self._coalescer = coalescer
        self._http1 = http1
        self._max_connections = max_connections
        self._max_kept = max_kept
        self._tls = tls
        self._plain = plain
        self._problems: Problems
        self._loop: asyncio.AbstractEventLoop
        self._connections = 0
        self._silent: dict[ClientProtocol, float] = {}
        """Connections without a request so far -> when they were accepted."""
        self._accepting = self._stopping = False
        self._connecting: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None

    async def start(self) -> None:
        """Accept connections, and serve those that were held."""
        self._open()
        self.release()

    def hold(self) -> None:
        """Serve only ``GET /metrics`` until `release`. Open connections are aborted, and new ones
        wait, as they do in the kernel's queue before `start`."""
        if self.held or self._stopping:
            return
        self.held = True
        self._open()
        for protocol in list(self.protocols):
            protocol.abort()

    def release(self) -> None:
        """Serve the connections that `hold` has kept waiting."""
        if self.held:
            self.held = False
            for protocol in list(self.protocols):
                if isinstance(protocol, ProtocolDetector):
                    self._loop.call_soon(contain, protocol, protocol.release)

    def _open(self) -> None:
        if self._timer is not None:
            return
        self._loop = asyncio.get_running_loop()
        self._coalescer = self._coalescer or WriteCoalescer(self._loop)
        self._problems = Problems(self._loop.time)
        self._listen()
        self._tick()

    def _listen(self) -> None:
        if not self._stopping and not self._accepting:
            self._accepting = True
            self._loop.add_reader(self._socket, self._accept)

    def _pause(self) -> None:
        if self._accepting:
            self._accepting = False
            self._loop.remove_reader(self._socket)

    def _accept(self) -> None:
        for accepted in range(ACCEPTS_PER_ITERATION):
            if self._max_connections and self._connections >= self._max_connections:
                # Evict only before the first accept: after it, there may be no client waiting.
                if not accepted and not self._evict_silent():
                    self._pause()
                return
            try:
                connection, _ = self._socket.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                log.error("%s cannot accept connections: %s", self.address, error.strerror)
                self._pause()
                self._loop.call_later(ACCEPT_RETRY_S, self._listen)
                return
            connection.setblocking(False)
            self._connections += 1
            task = self._loop.create_task(self._connect(connection))
            self._connecting.add(task)
            task.add_done_callback(self._connecting.discard)

    def _evict_silent(self) -> bool:
        """Close the oldest connection whose first request is overdue. Return False if none is.

        Otherwise clients could occupy all slots without a certificate or a request.
        """
        protocol, accepted_at = next(iter(self._silent.items()), (None, 0.0))
        if protocol is None or self._loop.time() < accepted_at + FIRST_REQUEST_S:
            return False
        del self._silent[protocol]
        if self._problems.is_due("too many connections"):
            log.warning(
                "too many connections: ending those whose clients ask for nothing",
                extra={"address": self.address, "limit": self._max_connections},
            )
        protocol.abort()
        return True

    async def _connect(self, connection: socket.socket) -> None:
        try:
            await self._loop.connect_accepted_socket(self._protocol, connection)
        except Exception as error:
            if not isinstance(error, OSError):  # else the client has left
                report(error)
            connection.close()
            self._free_slot()

    def _protocol(self) -> ProtocolDetector | Door:
        if self._tls is None:
            return self._new_detector()
        assert self._coalescer is not None
        return Door(
            self, self._coalescer, self._tls, self._problems, self._new_detector, plain=self._plain
        )

    def _new_detector(self, previous: Door | None = None) -> ProtocolDetector:
        assert self._coalescer is not None
        return ProtocolDetector(
            self, self._site, self._coalescer, http1=self._http1, previous=previous
        )

    def replaced(self, old: ClientProtocol | None, new: ClientProtocol) -> None:
        """Record that the protocol `new` has taken over a connection from `old`."""
        accepted_at = self._loop.time()
        if old is not None:
            del self.protocols[old]
            accepted_at = self._silent.pop(old, accepted_at)
        self.protocols[new] = None
        self._silent[new] = accepted_at
        if self._stopping:
            new.drain()

    def note_request(self, protocol: ClientProtocol) -> None:
        """Record that a client has sent a request, which protects it from eviction."""
        self._silent.pop(protocol, None)

    def note_buffered(self, change: int) -> None:
        """Record that a connection's write buffer has become full, or has drained."""
        self._buffered += change
        if self._buffered > BUFFERED_BYTES:
            self._use_small_buffers(True)

    def _use_small_buffers(self, are_small: bool) -> None:
        if are_small != self.has_small_buffers:
            self.has_small_buffers = are_small
            for protocol in list(self.protocols):
                if isinstance(protocol, Http2Protocol):
                    contain(protocol, protocol.size_buffer)

    def closed(self, protocol: ClientProtocol) -> None:
        self._silent.pop(protocol, None)
        if self.protocols.pop(protocol, self) is not self:
            self._free_slot()

    def _free_slot(self) -> None:
        self._connections -= 1
        self._listen()

    def _tick(self) -> None:
        self._timer = self._loop.call_later(TICK_S, self._tick)  # first, in case a tick raises
        now = self._loop.time()
        for protocol in list(self.protocols):
            contain(protocol, protocol.tick, now)
        self._bound_kept()
        self._use_small_buffers(self._buffered > BUFFERED_BYTES)
        self._listen()  # a silent client may be evictable by now

    def _bound_kept(self) -> None:
        """Close the connection with the most buffered requests if the total exceeds the limit."""
        kept = {w: w.connection.kept_bytes for w in self.protocols if isinstance(w, Http2Protocol)}
        if sum(kept.values()) > self._max_kept:
            worst = max(kept, key=kept.__getitem__)
            self._site.unread(kept[worst], worst.connection.peer)
            worst.abort()

    async def refuse(self) -> None:
        """Close the port, and send connected clients elsewhere (GOAWAY). Open calls continue.

        A second GOAWAY names the last call that this member takes. gRPC repeats later ones on
        another connection by itself. A connection closes once its last call has ended.
        """
        if self._stopping:
            return
        self._stopping = True
        if self._timer is not None:  # the listener was started
            self._pause()
        sockets.close_unix(self._socket)
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        for protocol in list(self.protocols):
            contain(protocol, protocol.drain)

    async def drained(self, timeout_s: float) -> bool:
        """Wait until all calls have ended. Return whether they did in time."""
        if self._timer is None:
            return True
        give_up_at = self._loop.time() + timeout_s
        while not all(protocol.idle for protocol in self.protocols):
            if self._loop.time() >= give_up_at:
                return False
            await asyncio.sleep(_POLL_S)
        return True

    async def stop(self, grace_s: float = STOP_GRACE_S) -> None:
        """Refuse new clients, let open calls end, then close all connections.

        Streams do not end by themselves: call ``GrpcRouter.stop`` after `refuse`.
        """
        await self.refuse()
        if self._connecting:  # they are accepted, but may not be in `protocols` yet
            await asyncio.wait(self._connecting)
        if not await self.drained(grace_s):
            log.warning("%s has closed before all calls had ended", self.address)
        if self._timer is not None:
            self._timer.cancel()
            give_up_at = self._loop.time() + grace_s
            while self.protocols and self._loop.time() < give_up_at:
                await asyncio.sleep(_POLL_S)
        for protocol in list(self.protocols):
            protocol.abort()
        await asyncio.sleep(0)  # `connection_lost` runs in the next iteration
        await self._site.end()
