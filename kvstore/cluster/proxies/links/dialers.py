"""Connections through a proxy, and which member dialed each.

A member names itself in its first bytes (`greeting`). For anonymous or encrypted connections, the
proxy asks the kernel who owns the socket (`owners`). Where the kernel does not tell, as on macOS,
the proxy decrypts with the members' own keys, and anonymous requests count as `OUTSIDE`.
"""

import asyncio
import ssl
from typing import Final

from kvstore.cluster.proxies.links.greeting import Greeting
from kvstore.cluster.proxies.links.owners import OUTSIDE, Owners
from kvstore.cluster.proxies.links.peer_flags import PeerFlags, client_context
from kvstore.system.tcp import reset_on_close

_FIRST_BYTES: Final = 64 * 1024


class Connection:
    """One connection through a proxy: from `dialer` to `member`."""

    __slots__ = ("answered", "dialer", "far", "greeting", "lost", "member", "near", "tls")

    def __init__(self, dialer: int, member: int, near: asyncio.StreamWriter) -> None:
        self.dialer = dialer
        self.member = member
        self.near = near
        self.far: asyncio.StreamWriter | None = None
        self.lost = False
        self.answered = False
        self.greeting: Greeting | None = None
        self.tls: ssl.SSLContext | None = None
        """The context for dialing the member, if the proxy decrypts this connection."""

    def reset(self) -> None:
        """End the connection with RST instead of FIN."""
        for writer in (self.near, self.far):
            if writer is not None and not writer.is_closing():
                reset_on_close(writer.get_extra_info("socket"))
        self.abort()

    def abort(self) -> None:
        for writer in (self.near, self.far):
            if writer is not None:
                writer.transport.abort()


class Dialers:
    """Recognises the members of one cluster. All methods belong to one event loop."""

    def __init__(self) -> None:
        self.owners = Owners()
        self.flags: dict[int, PeerFlags] = {}
        """Member -> its current flags. Other threads must replace the dict, not change it."""

    async def identify(self, reader: asyncio.StreamReader, connection: Connection) -> bytes:
        """Identify the dialer, and return the bytes that were consumed to do so."""
        first = b""
        flags = self.flags.get(connection.member)
        address = connection.near.get_extra_info("peername")
        if flags is not None and not (flags.secure and self.owners.available):
            if flags.secure:
                await self._decrypt(connection, flags)
            connection.greeting = Greeting()
            first = await reader.read(_FIRST_BYTES)
            self.recognise(connection, first)
        if connection.dialer == OUTSIDE:
            connection.dialer = await self.owners.find(address)
        return first

    async def _decrypt(self, connection: Connection, flags: PeerFlags) -> None:
        """Accept TLS in place of the member. Call this before reading from the connection."""
        plain = connection.near.transport
        try:
            await connection.near.start_tls(flags.server_context())
        except AttributeError:  # asyncio sets the transport to None if the dialer has left
            connection.near._transport = plain  # type: ignore[attr-defined]
            raise ConnectionResetError from None
        session = connection.near.get_extra_info("ssl_object")
        certificate = session and session.getpeercert(binary_form=True)
        holders = (
            each for each in self.flags.values() if certificate and each.presents(certificate)
        )
        connection.tls = client_context(next(holders, None))

    def recognise(self, connection: Connection, chunk: bytes) -> None:
        """Look for a greeting in the next bytes from a dialer that is still unknown."""
        if connection.dialer == OUTSIDE and connection.greeting is not None:
            urls = connection.greeting.feed(chunk)
            named = (
                member for member, flags in self.flags.items() if flags.urls.intersection(urls)
            )
            connection.dialer = next(named, OUTSIDE)

    def gave_up(self, connection: Connection) -> bool:
        """Return whether an EOF from the dialer means that it has abandoned the connection."""
        if connection.answered or connection.lost:
            return False
        # A member never half-closes a connection. Other programs may, and then still read.
        may_be_member = connection.greeting is not None and not self.owners.available
        return connection.dialer in self.flags or may_be_member
