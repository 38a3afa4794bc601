"""The TLS layer of client connections.

`Door` takes a connection from the socket: its first byte tells TLS from plain text, then OpenSSL
runs the handshake in memory (`ssl.MemoryBIO`). After that the protocol for the client gets a
transport that looks like asyncio's. The trade-off: asyncio's own TLS would be less code, but holds
300 KiB for each connection.

A handshake takes a millisecond of this thread. So on a busy member it is background work, and
requests on established connections come first.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kvstore.server.containment import contained
from kvstore.server.problems import Problems
from kvstore.server.scheduling.coalescing import WriteCoalescer
from kvstore.server.scheduling.scheduler import Work
from kvstore.server.sockets import end_sending, peer_of
from kvstore.tls.contexts import ServerTls, Session, peer_chain
from kvstore.tls.failures import describe
from kvstore.tls.stream import SecureTransport
from kvstore.tls.verify import Refused

if TYPE_CHECKING:
    from kvstore.server.client_port.listener import Listener
    from kvstore.server.client_port.protocols import ProtocolDetector


HANDSHAKE_S: Final = 10.0
"""Time for a client to complete the handshake, seconds. Waiting for this server does not count."""

CLIENT_HELLO: Final = 0x16
"""The first byte of a TLS connection. No plain request begins with it."""

_NOT_TLS: Final = "tls: first record does not look like a TLS handshake"

log = logging.getLogger(__name__)


class Door(asyncio.Protocol):
    """A connection's TLS layer: runs the handshake, then decrypts for the inner protocol."""

    def __init__(
        self,
        port: Listener,
        turn: WriteCoalescer,
        tls: ServerTls,
        problems: Problems,
        greet: Callable[[Door], ProtocolDetector],
        *,
        plain: bool,
    ) -> None:
        """Set up the TLS layer for a new connection.

        Args:
            greet: creates the inner protocol, which replaces this one in the listener.
            plain: let connections without TLS pass, too.
        """
        self._listener = port
        self._coalescer = turn
        self._tls = tls
        self._problems = problems
        self._greet = greet
        self._plain = plain
        self._since = asyncio.get_running_loop().time()
        self._queued_at: float | None = None
        self._raw: asyncio.Transport
        self._refused = False
        self._secure: SecureTransport | None = None
        self._session: ssl.SSLObject | None = None
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()

    @contained
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._raw = transport
        self._listener.replaced(None, self)

    def data_received(self, data: bytes) -> None:
        if self._secure is not None:
            self._secure.received(data)
            return
        if self._refused:
            return
        if self._session is None:
            if data[0] != CLIENT_HELLO:
                self._pass_plain(data)
                return
            self._session = self._tls.context().wrap_bio(
                self._incoming, self._outgoing, server_side=True
            )
        self._incoming.write(data)
        if not self._coalescer.scheduler.has_time():
            self._raw.pause_reading()
            self._queued_at = asyncio.get_running_loop().time()
            self._coalescer.defer(self, busy=False, work=Work.BACKGROUND)
        else:
            self._shake_hands()

    def _pass_plain(self, data: bytes) -> None:
        if not self._plain:
            self._refuse(_NOT_TLS)
            return
        detector = self._greet(self)
        self._raw.set_protocol(detector)
        detector.connection_made(self._raw)
        detector.data_received(data)

    def _shake_hands(self) -> None:
        """Advance the handshake with the bytes received so far."""
        session = self._session
        assert session is not None
        try:
            session.do_handshake()
        except ssl.SSLWantReadError:
            self._raw.write(self._outgoing.read())
            return
        except ssl.SSLError as error:
            self._refuse(describe(error))
            return
        try:
            address = self._raw.get_extra_info("peername")
            host = str(address[0]) if isinstance(address, tuple) else ""
            self._tls.check(peer_chain(session), host)
        except Refused as error:
            self._refuse(str(error))
            return
        self._open(session)

    def _open(self, session: ssl.SSLObject) -> None:
        """Connect the inner protocol after a successful handshake."""
        detector = self._greet(self)
        secure = SecureTransport(self._raw, session, self._incoming, self._outgoing, detector)
        self._secure = secure
        secure.flush()
        detector.connection_made(secure)
        secure.received(b"")

    def _refuse(self, reason: str) -> None:
        """Log the refusal, send OpenSSL's alert if there is one, and half-close."""
        address = peer_of(self._raw.get_extra_info("peername"))
        if self._problems.is_due(address.rpartition(":")[0], reason):
            name = self._session.asked_for if isinstance(self._session, Session) else ""
            log.warning(
                "rejected connection on client endpoint",
                extra={"remote-addr": address, "server-name": name, "error": reason},
            )
        # Only half-close: a full close could lose the alert if the client is still sending.
        self._refused = True
        self._raw.write(self._outgoing.read())
        end_sending(self._raw)

    def eof_received(self) -> bool | None:
        return None if self._secure is None else self._secure.protocol.eof_received()

    @contained
    def pause_writing(self) -> None:
        if self._secure is not None:
            self._secure.protocol.pause_writing()

    @contained
    def resume_writing(self) -> None:
        if self._secure is not None:
            self._secure.protocol.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        if self._secure is None:
            self._listener.closed(self)
        else:
            self._secure.lost(error)

    def go_on(self) -> None:
        """Run the deferred step of the handshake."""
        if self._queued_at is not None:
            self._since += asyncio.get_running_loop().time() - self._queued_at
            self._queued_at = None
        if not (self._refused or self._raw.is_closing()):
            self._raw.resume_reading()
            self._shake_hands()

    def flush(self) -> None:
        """Do nothing: this protocol writes its output at once."""

    # The listener calls these until the handshake is done.

    @property
    def idle(self) -> bool:
        return True

    def drain(self) -> None:
        self._raw.close()

    def abort(self) -> None:
        self._raw.abort()

    def tick(self, now: float) -> None:
        """Disconnect a client that was refused, or whose handshake has timed out."""
        if self._refused:
            self._raw.abort()
        elif self._queued_at is None and now - self._since > HANDSHAKE_S:
            self._refuse("handshake timed out")
