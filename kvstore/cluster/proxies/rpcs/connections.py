"""Accepts the connections of a proxy's clients, and hands each to the relay for its protocol."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Final

from kvstore.cluster.proxies.rpcs import http1, http2
from kvstore.cluster.proxies.rpcs.streams import Socket, StartCall
from kvstore.server.http2.frames import PREFACE
from kvstore.system.tcp import reset_on_close

Accepted = tuple[asyncio.StreamReader, asyncio.StreamWriter]
FIRST_BYTES: Final = 4
"""How many bytes must be read to tell HTTP/2 from HTTP/1.1."""
_TLS_HANDSHAKE: Final = b"\x16"


class Connections:
    """The open client connections. They belong to the proxy's event loop.

    Args:
        ended: called before a client is told that its connection has ended.
    """

    def __init__(self, ended: Callable[[], None]) -> None:
        self._ended = ended
        self._clients: set[asyncio.StreamWriter] = set()

    async def serve(
        self,
        sock: socket.socket,
        context: ssl.SSLContext | None,
        handle: Callable[[Accepted], Awaitable[None]],
    ) -> None:
        """Run `handle` on a new connection, and then close it."""
        with contextlib.suppress(OSError):
            reader, writer = await _accept(sock, context)
            self._clients.add(writer)
            try:
                with contextlib.suppress(OSError, EOFError):
                    await handle((reader, writer))
                self._ended()
                if not writer.is_closing():  # asyncio's TLS cannot abort after a second close
                    writer.close()
                await writer.wait_closed()
            finally:
                self._clients.discard(writer)
                writer.transport.abort()

    def reset(self) -> None:
        for client in self._clients:
            reset(client)


async def _accept(sock: socket.socket, context: ssl.SSLContext | None) -> Accepted:
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    transport, protocol = await loop.connect_accepted_socket(
        lambda: asyncio.StreamReaderProtocol(reader), sock, ssl=context
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


async def begins_with_tls(sock: socket.socket) -> bool:
    """Wait for a client's first byte, and leave it unread. Closes the socket if it raises."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    with contextlib.ExitStack() as on_error:
        on_error.callback(sock.close)
        sock.setblocking(False)
        loop.add_reader(sock, readable.set)
        try:
            await readable.wait()
        finally:
            loop.remove_reader(sock)
        first = sock.recv(1, socket.MSG_PEEK)
        on_error.pop_all()
    return first == _TLS_HANDSHAKE


def is_http2(first: bytes) -> bool:
    return PREFACE.startswith(first)


async def relay(
    reader: asyncio.StreamReader,
    first: bytes,
    downstream: Socket,
    upstream: Socket,
    start: StartCall,
) -> None:
    """Relay until one side closes. `reader` is the client's, and `first` was read from it."""
    try:
        if not is_http2(first):
            await http1.relay(downstream, upstream, start, first)
        elif first + await reader.readexactly(len(PREFACE) - len(first)) == PREFACE:
            await http2.relay(downstream, upstream, start)
    finally:
        upstream[1].transport.abort()


def reset(client: asyncio.StreamWriter) -> None:
    if not client.is_closing():
        reset_on_close(client.get_extra_info("socket"))
    client.transport.abort()
