"""The header sections of HTTP/1.1 requests and responses, each checked once by `h11`.

Clients send the same few sections over and over, apart from their Content-Length. So equal ones
share one `RequestHead`, as in `http2.head`. That is faster than parsing each of them, even in C.
"""

import re
import time
from functools import lru_cache
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote

import h11

from kvstore.server.client_port.exchange import TEXT, Field, Shortcut
from kvstore.server.http2.head import CACHED_HEADS, KEPT_BYTES, MAX_FIELDS, MAX_LIST_BYTES, size_of

CONTINUE: Final = b"HTTP/1.1 100 \r\n\r\n"

CAUSE_CHARS: Final = 200
"""Longest cause in a refusal. That of `h11` may quote a whole line of the request."""

_CONTENT_LENGTH: Final = b"content-length"
_PLAIN_LENGTH: Final = re.compile(rb"\r\n[Cc]ontent-[Ll]ength: ([0-9]{1,18})\r\n(?![ \t])")
"""A Content-Length that is one number, on a line that the next one does not continue."""
_TRACING: Final = re.compile(
    rb"\r\n(?:traceparent|tracestate|baggage|b3|x-b3-[a-z]+|x-request-id|x-amzn-trace-id)"
    rb": [ -~]*(?=\r\n[^ \t])",
    re.IGNORECASE,
)
"""Valid fields that tracers and proxies add, with a new value each time. Nothing reads them."""
_SCHEME_AND_HOST: Final = re.compile(r"https?://[^/?]*/?", re.IGNORECASE)


def origin_form(target: bytes) -> str:
    """Return the path and the query of a request's target, which may be a whole URL (RFC 9112,
    section 3.2.2)."""
    text = target.decode("latin-1")
    start = _SCHEME_AND_HOST.match(text)
    return text if start is None else "/" + text[start.end() :]


class RequestHead:
    """One header section of a request.

    Attributes:
        fields: the fields without Content-Length, and perhaps without those for tracing.
        chunks: the parser of the body, if that is chunked. Such a section is not shared.
        is_old: whether the client speaks HTTP/1.0, and so knows no chunks.
        is_last: whether the connection closes after this request. Further input is discarded.
        shortcut, added, waits: what the application has decided (`Exchange.remember`).
    """

    def __init__(self, request: h11.Request, parser: h11.Connection) -> None:
        fields = list(request.headers)
        if len(fields) > MAX_FIELDS or size_of(fields) > MAX_LIST_BYTES:
            raise h11.RemoteProtocolError("the header section is too large", 431)
        values = dict(fields)
        self.method = request.method.decode("latin-1")
        path, _, self.query = origin_form(request.target).partition("?")
        self.path = unquote(path)
        self.fields = [field for field in fields if field[0] != _CONTENT_LENGTH]
        self.chunks = parser if b"transfer-encoding" in values else None
        self.is_old = request.http_version < b"1.1"
        # A proxy may have taken such a request to end elsewhere (RFC 9112, section 6.1).
        has_two_lengths = self.chunks is not None and _CONTENT_LENGTH in values
        self.is_last = self.is_old or has_two_lengths or _asks_to_close(fields)
        self.expects_continue = parser.they_are_waiting_for_100_continue
        self.websocket = request if values.get(b"upgrade", b"").lower() == b"websocket" else None
        if self.websocket is not None:
            if b"host" not in values:  # only HTTP/1.0 gets this far
                raise h11.RemoteProtocolError("a websocket needs a Host field")
            if self.chunks is not None or int(values.get(_CONTENT_LENGTH, b"0")):
                raise h11.RemoteProtocolError("the request for a websocket must have no body")
        self.shortcut: Shortcut | None = None
        self.added: list[Field] = []
        self.waits = False


def _asks_to_close(fields: list[Field]) -> bool:
    options = b",".join([value for name, value in fields if name == b"connection"])
    return b"close" in map(bytes.strip, options.lower().split(b","))


class RequestHeads:
    """A cache of recent header sections, shared by all connections of an application."""

    def __init__(self) -> None:
        self._cache: dict[tuple[object, ...], RequestHead] = {}

    def of(self, section: bytes, *, secure: bool) -> tuple[RequestHead, int]:
        """Return the head of a complete section, and its Content-Length or 0.

        Raises h11.RemoteProtocolError.
        """
        # The application's decisions depend on TLS, so that is part of the key.
        key: tuple[object, ...] = (secure, section)
        length = 0
        if plain := _PLAIN_LENGTH.search(section):
            key = (secure, section[: plain.start(1)], section[plain.end(1) :])
            length = int(plain[1])
        head = self._cache.get(key)
        if head is not None:
            return head, length
        is_short = len(section) <= KEPT_BYTES
        if is_short and (untraced := _TRACING.sub(b"", section)) != section:
            return self.of(untraced, secure=secure)
        parser = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_LIST_BYTES)
        parser.receive_data(section)
        request = parser.next_event()
        assert type(request) is h11.Request
        head = RequestHead(request, parser)
        # Any other mention of a length could contradict that of a later request.
        has_other_length = section.lower().count(_CONTENT_LENGTH) > (1 if plain else 0)
        if has_other_length:
            length = int(dict(request.headers).get(_CONTENT_LENGTH, b"0"))
        elif head.chunks is None and head.websocket is None and is_short:
            if len(self._cache) >= CACHED_HEADS:
                self._cache.clear()
            self._cache[key] = head
        return head, length


def response_head(status: int, fields: tuple[Field, ...], framing: bytes) -> bytes:
    """Return a response's header section. `framing` holds its last lines."""
    return b"%b%b\r\n" % (_first_lines(status, fields, int(time.time())), framing)


def refusal(status: int, cause: str, *fields: Field) -> bytes:
    """Return the whole response to a request that breaks the protocol. It ends the connection."""
    body = f"{status} {HTTPStatus(status).phrase}: {cause[:CAUSE_CHARS]}\n".encode()
    fields += ((b"content-type", TEXT.encode()), (b"x-content-type-options", b"nosniff"))
    framing = b"Connection: close\r\nContent-Length: %d\r\n" % len(body)
    return response_head(status, fields, framing) + body


@lru_cache(maxsize=16)
def _first_lines(status: int, fields: tuple[Field, ...], now: int) -> bytes:
    """Return a status line and fields. Names are capitalized as by Go, for scripts that grep."""
    date = time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime(now))  # a member sets no locale
    checked = h11.Response(status_code=status, headers=[(b"date", date.encode()), *fields])
    lines = [b"%b: %b\r\n" % (name.title(), value) for name, value in checked.headers]
    return b"HTTP/1.1 %d %b\r\n%b" % (status, _reason(status), b"".join(lines))


def _reason(status: int) -> bytes:
    try:
        return HTTPStatus(status).phrase.encode()
    except ValueError:
        return b""
