"""One HTTP/1.1 request as the application sees it, and the framing of its response."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from kvstore.server.client_port.calls import Cancellable
from kvstore.server.client_port.exchange import WRITE_BYTES, Exchange, Field, HttpApp, Shortcut
from kvstore.server.client_port.http1_heads import CONTINUE, RequestHead, response_head

if TYPE_CHECKING:
    from kvstore.server.client_port.http1 import Http1Protocol

PIECE_BYTES: Final = 32_768
"""Largest piece of a body passed to the application, so that it can reject a body early."""


class Http1Exchange(Exchange):
    """A request of an `Http1Protocol`. It is also a `ShortExchange`.

    Attributes:
        work: what serves the request; None while a shortcut waits for the body.
        awaits_continue: whether the client holds its body back until it gets "100 Continue".
        ended: whether the response is complete.
    """

    def __init__(self, protocol: Http1Protocol, head: RequestHead, length: int) -> None:
        super().__init__()
        self.head = head
        self.method = head.method
        self.path = head.path
        self.query = head.query
        self.fields = head.fields
        self.secure = protocol.secure
        self.peer = protocol.peer
        self.common_name = protocol.common_name
        self.waits = head.waits
        self.work: Cancellable | None = None
        self.awaits_continue = head.expects_continue
        self.ended = False
        self.connection = protocol
        self._length = length
        self._data = bytearray()
        self._complete = False
        self._waiter: asyncio.Future[None] | None = None
        self._unsent = b""
        """The response's header section. It waits for the body: some probes read only once."""
        self._is_chunked = False

    @property
    def length(self) -> int | None:
        return self._length if self.head.chunks is None else None

    @property
    def unread(self) -> int:
        return len(self._data)

    def arrived(self, data: bytes | bytearray) -> int:
        """Add to the body. Return the number of its bytes that are unread."""
        self._data += data  # a list of small pieces would take much more memory
        self._wake()
        return len(self._data)

    def complete(self) -> None:
        self._complete = True
        self._wake()

    def _wake(self) -> None:
        self.awaits_continue = False
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def remember(self, shortcut: Shortcut) -> None:
        self.head.shortcut = shortcut
        self.head.added = self.added
        self.head.waits = self.waits

    def take_shortcut(self) -> bool:
        """Offer a complete request to its shortcut. Return whether that serves it."""
        assert self.head.shortcut is not None
        return self.head.shortcut(self, bytes(self._data))

    def reply(
        self, status: int, fields: Iterable[Field], body: bytes, *, as_chunk: bool = False
    ) -> None:
        self._begin(status, (*fields, *self.head.added), None if as_chunk else len(body))
        self.ended = True
        try:
            self.connection.write(b"".join(self._framed(body) + self._framed(b"")))
            self.connection.finish(self)
        except OSError:  # an error of TLS must not reach the service that has answered
            self.abort()

    def continue_with(self, app: HttpApp) -> None:
        self.added = self.head.added
        self.connection.serve_in_task(self, app)

    async def read(self) -> bytes:
        if self.awaits_continue:
            self.awaits_continue = False
            self.connection.write(CONTINUE)
        while not self._data:
            if self._complete:
                return b""
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        data = bytes(self._data[:PIECE_BYTES])
        del self._data[:PIECE_BYTES]
        self.connection.consumed()
        return data

    async def start(self, status: int, fields: Iterable[Field], length: int | None = None) -> None:
        self._begin(status, (*fields, *self.added), length)

    def _begin(self, status: int, fields: tuple[Field, ...], length: int | None) -> None:
        framing = b""
        if length is not None:
            framing = b"Content-Length: %d\r\n" % length
        elif not self.head.is_old:
            framing = b"Transfer-Encoding: chunked\r\n"
            self._is_chunked = self.method != "HEAD"
        if self.connection.will_close(self):
            framing += b"Connection: close\r\n"
        self.started = True
        self.awaits_continue = False
        self._unsent = response_head(status, fields, framing)

    async def write(self, data: bytes) -> None:
        """Send a part of the body, as one chunk, and wait until the connection is writable."""
        if self.method == "HEAD" or not data:
            return
        if len(data) > WRITE_BYTES:
            await self.connection.write_in_pieces(*self._framed(data))
        else:
            self.connection.write(b"".join(self._framed(data)))
            await self.connection.writable()

    def try_write(self, data: bytes) -> bool:
        if not self.connection.is_writable:
            return False
        self.connection.write(b"".join(self._framed(data)))
        return True

    def _framed(self, data: bytes) -> tuple[bytes, ...]:
        """Return the bytes to send for a part of the body. An empty part ends the body."""
        before, self._unsent = self._unsent, b""
        if self._is_chunked:
            return b"%b%x\r\n" % (before, len(data)), data, b"\r\n"
        return before, data

    async def end(self) -> None:
        if rest := b"".join(self._framed(b"")):
            self.connection.write(rest)
        self.ended = True

    def abort(self) -> None:
        self.connection.abort()

    def progress(self) -> tuple[float, int]:
        return self.connection.moved_at, self.connection.moved_bytes
