"""One HTTP request and its response, whichever version of HTTP it came by.

An application is a coroutine function that gets an `Exchange`. If the client leaves, its task is
cancelled. It need not read the request's body.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from kvstore.server.client_port.calls import Cancellable
from kvstore.server.containment import Owner

Field = tuple[bytes, bytes]

WRITE_BYTES: Final = 32_768
"""Most bytes that are given to a connection's transport at a time. It copies what it cannot send,
so a stopped client holds only about one such piece, and a slow one is seen to move."""

SHORT_BYTES: Final = 32_768
"""Longest body that a shortcut gets. Any connection may buffer more, so it needs no accounting."""

TEXT: Final = "text/plain; charset=utf-8"


class Exchange(ABC):
    """An application's interface for reading one request and writing its response.

    Attributes:
        method, path, query: parts of the request line; the path is decoded, the query is not.
        fields: header fields of the request, names in lower case.
        secure: whether the request came over TLS.
        peer: the client's address as ``host:port``; empty if the server does not know it.
        common_name: from the client's certificate, if it identifies a user.
        added: fields that every response gets.
        started: whether the response has begun.
        waits: set this if the call may last as long as its client wants. Then it also ends when
            an HTTP/1.1 client closes only its sending side.
    """

    method: str
    path: str
    query: str
    fields: Sequence[Field]
    secure: bool
    peer: str

    def __init__(self) -> None:
        self.common_name = ""
        self.added: list[Field] = []
        self.started = False
        self.waits = False

    @abstractmethod
    async def read(self) -> bytes:
        """Return the next piece of the body; empty at its end."""

    @abstractmethod
    async def start(self, status: int, fields: Iterable[Field], length: int | None = None) -> None:
        """Begin the response. `length` is the size of its body, if that is known."""

    @abstractmethod
    async def write(self, data: bytes) -> None:
        """Send a piece of the body, and wait until the connection is writable again."""

    @abstractmethod
    async def end(self) -> None:
        """End the response."""

    @abstractmethod
    def abort(self) -> None:
        """Drop the rest of the response, in a way that the client notices."""

    @abstractmethod
    def progress(self) -> tuple[float, int]:
        """Return how far long responses have got; see `unread.Outlet`."""

    def expect(self, size: int) -> None:  # noqa: B027 - only HTTP/2 has windows
        """Let the client send `size` more bytes of the body before they are read."""

    def try_write(self, data: bytes) -> bool:
        """Like `write`, for a short piece. Return False instead if it might have to wait."""
        return False

    def remember(self, shortcut: Shortcut) -> None:  # noqa: B027 - only HTTP/1.1 has shortcuts
        """Offer later requests to `shortcut`, if they have this header section and a short body.

        They bypass the application, and get the present `added` and `waits`. So whatever has let
        this request pass must depend only on its header section and on `secure`.
        """

    @property
    def length(self) -> int | None:
        """The size of the request's body, if the client has announced it."""
        length = self.field(b"content-length")
        return int(length) if length.isdigit() else None

    @property
    def is_websocket(self) -> bool:
        return False

    def field(self, name: bytes) -> bytes:
        """Return the last value of a header field, or an empty one."""
        return next((value for key, value in reversed(self.fields) if key == name), b"")

    async def send_response(self, status: int, fields: Iterable[Field], body: bytes) -> None:
        await self.start(status, fields, len(body))
        if body:
            await self.write(body)
        await self.end()


HttpApp = Callable[[Exchange], Awaitable[None]]


class ShortExchange(Protocol):
    """A request that has arrived completely, and is served by callbacks instead of a task.

    `work` is cancelled if the client leaves. Set it, and later call one of the methods once.
    """

    peer: str
    common_name: str
    work: Cancellable | None

    @property
    def connection(self) -> Owner:
        """Keep this instead of the exchange once the call is over, to avoid a reference cycle."""

    def reply(
        self, status: int, fields: Iterable[Field], body: bytes, *, as_chunk: bool = False
    ) -> None:
        """Send a short response. `as_chunk`: frame it like that of a stream, without a length."""

    def continue_with(self, app: HttpApp) -> None:
        """Let `app` respond, in a task."""


Shortcut = Callable[[ShortExchange, bytes], bool]
"""Gets a request and its body. Returns False to leave the request to the application."""


class Response(NamedTuple):
    """A complete response. ``headers`` follow content-type; their names are lower case."""

    body: bytes
    status: int = 200
    content_type: str = TEXT
    headers: tuple[tuple[str, str], ...] = ()


def error(status: int, text: str, headers: Iterable[tuple[str, str]] = ()) -> Response:
    """Return a plain-text error as Go's http.Error writes it: text, newline, no sniffing."""
    return Response(
        f"{text}\n".encode(), status, TEXT, (*headers, ("x-content-type-options", "nosniff"))
    )


async def respond(exchange: Exchange, response: Response) -> None:
    fields = [(b"content-type", response.content_type.encode())]
    fields += [(name.encode(), value.encode()) for name, value in response.headers]
    await exchange.send_response(response.status, fields, response.body)
