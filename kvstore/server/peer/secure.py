"""TLS between members: who may connect, and with which files.

A connection on an https URL is first handled by `IncomingTls`. It reaches `streams.Incoming` only
after its certificate is checked, so an outsider learns nothing, not even the member list.

As in etcd, a certificate with names in it must belong to the address that the member calls from.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cached_property
from ipaddress import IPv6Address, ip_address
from typing import TYPE_CHECKING, cast

from kvstore.server.peer.handshake import MAGIC, Verdict, encode_response
from kvstore.server.peer.resolver import Resolver
from kvstore.server.peer.streams import HANDSHAKE_S, Incoming
from kvstore.server.sockets import end_sending, peer_of
from kvstore.tls.contexts import ClientTls, ServerTls, peer_chain
from kvstore.tls.failures import describe
from kvstore.tls.reasons import BAD_CERTIFICATE
from kvstore.tls.settings import TlsSettings
from kvstore.tls.stream import TlsProtocol
from kvstore.tls.verify import Identity, Refused, identify, is_valid_for, names_to_look_up

if TYPE_CHECKING:
    from kvstore.server.peer.transport import PeerTransport

log = logging.getLogger("peer")

CLOSE_S = 5.0
"""How long a rejected peer has to close its end before the connection is aborted."""


def without_idle_auto(settings: TlsSettings) -> TlsSettings:
    """Ignore ``--peer-auto-tls`` if there is a certificate, as etcd does."""
    return replace(settings, auto=settings.auto and not settings.cert_file)


class PeerTls:
    """TLS configuration and checks for peer connections. Files are read on first use."""

    def __init__(self, settings: TlsSettings, resolver: Resolver) -> None:
        self._settings = settings
        self._resolver = resolver

    @cached_property
    def server(self) -> ServerTls:
        """The TLS configuration for incoming connections. Raises TlsError."""
        return ServerTls(self._settings)

    @cached_property
    def client(self) -> ClientTls:
        """The TLS configuration for outgoing connections. Raises TlsError."""
        return ClientTls(self._settings)

    def load(self) -> None:
        """Load the certificates now, so that a bad file fails the start. Raises TlsError."""
        _ = self.server, self.client

    async def check(self, chain: Sequence[bytes], host: str) -> None:
        """Check the certificate chain of a peer that connects from `host`. Raises Refused."""
        self.server.check(chain, host)
        if not chain or self._settings.skip_client_san:
            return
        identity = identify(chain[0])
        names = names_to_look_up(identity, host)
        if names and not await self._matches_address(identity, names, host):
            listed = " ".join(f'"{name}"' for name in names)
            raise Refused(f'tls: "{host}" does not match any of DNSNames [{listed}]')

    def check_dialed(self, transport: asyncio.Transport) -> None:
        """Check a dialed peer's certificate as for an incoming connection. Raises Refused.

        Otherwise a peer that may not connect would get in by asking to be dialed back.
        """
        session = transport.get_extra_info("ssl_object")
        if session is not None and self._settings.cert_file:
            chain = [] if self._settings.auto else peer_chain(session)
            self.server.check(chain, None)

    async def _matches_address(self, identity: Identity, names: Iterable[str], host: str) -> bool:
        """Return whether any DNS name in a certificate belongs to the address `host`.

        Forward and reverse lookups run concurrently, because reverse DNS is often missing or slow.
        """

        async def reverse_lookup() -> bool:
            with contextlib.suppress(OSError):
                host_names = await self._resolver.names_of(host)
                return any(is_valid_for(identity, name) for name in host_names)
            return False

        async def forward_lookup() -> bool:
            for name in names:
                with contextlib.suppress(OSError):
                    if "*" not in name and host in await self._resolver.look_up(name):
                        return True
            return False

        lookups = [asyncio.ensure_future(lookup()) for lookup in (reverse_lookup, forward_lookup)]
        try:
            for response in asyncio.as_completed(lookups):
                if await response:
                    return True
            return False
        finally:
            for lookup in lookups:
                lookup.cancel()


class IncomingTls(asyncio.Protocol):
    """Handles an incoming connection until its TLS handshake and certificate check are done."""

    def __init__(self, owner: PeerTransport, tls: PeerTls) -> None:
        self._owner = owner
        self._tls = tls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        plain = cast(asyncio.Transport, transport)
        if self._owner.guard.admit(plain):
            tls = TlsProtocol(plain, self._tls.server.context())
            self._owner.keep(asyncio.ensure_future(self._open(plain, tls)))
        else:
            plain.abort()

    async def _open(self, plain: asyncio.Transport, tls: TlsProtocol) -> None:
        address = plain.get_extra_info("peername")
        try:
            async with asyncio.timeout(HANDSHAKE_S):
                await tls.handshake()
                await self._tls.check(peer_chain(tls.session), _host(address))
            self._owner.guard.incoming.pop(plain, None)  # `Incoming` registers the TLS transport
            tls.open(Incoming(self._owner))
        except (OSError, Refused) as error:
            self._report(address, error)
            # Linger: an immediate close could reset the connection before the peer reads why.
            with contextlib.suppress(OSError):
                if isinstance(error, Refused):
                    tls.open(_Rejected())
                else:
                    end_sending(plain)
                async with asyncio.timeout(CLOSE_S):
                    await tls.closed.wait()
        finally:
            if self._owner.guard.incoming.pop(plain, None) is not None:
                plain.abort()

    def _report(self, address: object, error: Exception) -> None:
        text = describe(error)
        if self._owner.guard.problems.is_due("rejected", _host(address), text):
            fields = {"remote-addr": peer_of(address), "error": text}
            log.warning("rejected connection on peer endpoint", extra=fields)


class _Rejected(asyncio.Protocol):
    """Tells a member that its certificate is not allowed. It is too late for a TLS alert."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if data.startswith(MAGIC):
            self._transport.write(encode_response(Verdict.REFUSED, BAD_CERTIFICATE))
        self._transport.close()


def _host(address: object) -> str:
    """Return the IP address of a connection's other end; empty for a Unix socket."""
    if not isinstance(address, tuple):
        return ""
    ip = ip_address(str(address[0]).partition("%")[0])
    mapped = ip.ipv4_mapped if isinstance(ip, IPv6Address) else None
    return str(mapped or ip)
