"""Reach a member that cannot be dialed, by asking it to dial this one.

As in etcd, two members work together if either can dial the other. That matters while peer TLS is
turned on member by member: those not yet restarted cannot verify the new certificates.

A member whose dial fails sends a DIAL_BACK frame on a stream that the other one has opened. The
other one dials the same URL again and sends a handshake with `Purpose.DIAL_BACK`. Then the ends
swap roles, and the connection starts over like any other, for messages or for a snapshot. Older
versions ignore the frame, so this needs no negotiation.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from kvstore.server.peer import codec
from kvstore.server.peer.handshake import Purpose
from kvstore.server.peer.streams import Incoming, Outgoing
from kvstore.tls.failures import describe
from kvstore.tls.verify import Refused

if TYPE_CHECKING:
    from kvstore.server.peer.secure import PeerTls
    from kvstore.server.peer.transport import Connect, PeerTransport

log = logging.getLogger("peer")

MAX_DIALS: Final = 4
"""Maximum concurrent dials for one member, which needs two: a stream and a snapshot."""

_REQUEST: Final = codec.FRAME_HEAD.pack(1, codec.FrameType.DIAL_BACK)
_Opened = tuple[asyncio.Transport, Outgoing]


class Interrupted(ConnectionError):
    """The peer's connections changed while it was asked to dial back. The caller should retry."""


class DialBack:
    def __init__(self, owner: PeerTransport, connect: Connect, tls: PeerTls) -> None:
        self._owner = owner
        self._connect = connect
        self._tls = tls
        self._waiting: dict[asyncio.Future[_Opened | None], int] = {}
        """Pending dial-back request -> id of the peer that was asked, oldest first."""
        self._dialing: list[int] = []

    # The side that cannot dial.

    async def request(self, peer: int) -> _Opened:
        """Return a new connection to a member. Raises ConnectionError; has no timeout."""
        streams = [s for s in self._owner.guard.streams_from(peer) if not s.is_closing()]
        if not streams:
            raise ConnectionError("the member is not connected")
        waiter: asyncio.Future[_Opened | None] = asyncio.get_running_loop().create_future()
        self._waiting[waiter] = peer
        streams[-1].write(_REQUEST)
        try:
            opened = await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled() and (unused := waiter.result()):
                unused[0].abort()
            raise
        finally:
            del self._waiting[waiter]
        if opened is None:
            raise Interrupted("the member's connections have changed")
        return opened

    def arrived(self, transport: asyncio.Transport, peer: int) -> None:
        """Give a dialed-back connection to the oldest request for that peer, or else close it."""
        waiters = self._waiters(peer)
        if not waiters:
            transport.abort()
            return
        self._owner.guard.incoming.pop(transport, None)
        protocol = Outgoing(self._owner, peer)
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        waiters[0].set_result((transport, protocol))

    def interrupt(self, peer: int) -> None:
        """Abort the requests to a peer that may have died or restarted, to keep failover fast."""
        for waiter in self._waiters(peer):
            waiter.set_result(None)

    def _waiters(self, peer: int) -> list[asyncio.Future[_Opened | None]]:
        return [each for each, asked in self._waiting.items() if asked == peer and not each.done()]

    # The side that dials back.

    def serve(self, peer: int, url: str) -> None:
        """Handle a peer's DIAL_BACK request by dialing `url` again."""
        if self._dialing.count(peer) < MAX_DIALS:
            self._dialing.append(peer)
            self._owner.keep(asyncio.ensure_future(self._dial(peer, url)))

    async def _dial(self, peer: int, url: str) -> None:
        owner = self._owner
        transport = None
        try:
            async with asyncio.timeout(owner.connect_timeout_s(url)):
                transport, _ = await self._connect(peer, url, lambda: Outgoing(owner, peer))
            self._tls.check_dialed(transport)
        except (OSError, Refused) as error:
            if transport is not None:
                transport.abort()
            if owner.guard.problems.is_due(peer, "dial back", text := describe(error)):
                log.warning("cannot dial peer back: %s", text, extra={"peer": f"{peer:x}"})
            return
        finally:
            self._dialing.remove(peer)
        if not transport.is_closing():
            transport.write(owner.handshake(peer, Purpose.DIAL_BACK))
            protocol = Incoming(owner, dialed=peer)
            transport.set_protocol(protocol)
            protocol.connection_made(transport)

    def hang_up(self, peer: int) -> None:
        """Close the dialed-back streams of a peer whose URLs have changed."""
        for stream in self._owner.guard.streams_from(peer):
            protocol = stream.get_protocol()
            if isinstance(protocol, Incoming) and protocol.dialed:
                stream.abort()
