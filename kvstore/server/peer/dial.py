"""Opens connections to peer URLs."""

import asyncio
from collections.abc import Callable
from ipaddress import ip_address
from ssl import SSLContext

from kvstore.server.cycles import drop_traceback
from kvstore.server.membership.urls import is_tls, is_unix, split_host_port
from kvstore.server.peer.resolver import Resolver
from kvstore.server.sockets import unix_path
from kvstore.tls.contexts import ClientTls
from kvstore.tls.stream import TlsProtocol

DIAL_TIMEOUT_S = 2.0
"""Least time allowed per round trip: one for TCP, one for TLS, two for the handshake."""


class NobodyListens(ConnectionRefusedError):
    """Every address of a URL refused the connection: no process listens there."""


def dial_timeout_s(election_s: float) -> float:
    """Return the time per round trip of a dial: the longest with which Raft still works."""
    return max(DIAL_TIMEOUT_S, 2 * election_s)


def address_of(url: str) -> tuple[str, int]:
    """Return host and port of a peer URL. Raises OSError if it has none."""
    try:
        return split_host_port(url)
    except ValueError as error:
        raise OSError(f"{url}: {error}") from None


async def connect[P: asyncio.Protocol](
    url: str,
    protocol: Callable[[], P],
    resolver: Resolver,
    tls: ClientTls | None = None,
    timeout_s: float = DIAL_TIMEOUT_S,
) -> tuple[asyncio.Transport, P]:
    """Connect to the first address of a URL that answers.

    Args:
        protocol: over TLS, it gets two transports: the socket's, then the encrypted one.
        tls: for https URLs.

    Raises:
        NobodyListens: all addresses refuse.
        OSError: for any other reason.
    """
    loop = asyncio.get_running_loop()
    context = None
    if is_tls(url):
        if tls is None:
            raise OSError(f"{url}: no TLS settings")
        context = tls.context()
    if is_unix(url):
        try:
            plain = await loop.create_unix_connection(protocol, unix_path(url))
            return await _secure(*plain, context, "localhost")
        except (ConnectionRefusedError, FileNotFoundError) as refusal:
            raise NobodyListens(*refusal.args) from refusal
    host, port = address_of(url)
    addresses = [host] if _is_address(host) else await resolver.look_up(host)
    refused = OSError(f"{host}: no address")
    error: OSError | None = None
    for address in addresses:
        try:
            # Give each address a share of the time: the first one may not answer.
            async with asyncio.timeout(timeout_s / len(addresses)):
                plain = await loop.create_connection(protocol, address, port)
                return await _secure(*plain, context, host)
        except ConnectionRefusedError as refusal:
            refused = NobodyListens(*refusal.args)
        except OSError as failure:
            drop_traceback(error := failure)
    try:
        raise error or refused
    finally:
        del error, refused  # break a cycle: the exception refers to this frame


async def _secure[P: asyncio.Protocol](
    plain: asyncio.Transport, protocol: P, context: SSLContext | None, host: str
) -> tuple[asyncio.Transport, P]:
    """Upgrade the connection to TLS, unless `context` is None. Raises OSError."""
    if context is None:
        return plain, protocol
    try:
        tls = TlsProtocol(plain, context, host)
        await tls.handshake()
        return tls.open(protocol), protocol
    except BaseException:
        plain.abort()
        raise


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
