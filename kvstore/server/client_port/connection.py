"""An HTTP/2 connection that answers gRPC calls.

The response to a successful unary call is three frames, always with the same header fields. These
enter the client's HPACK table once, and then `struct.pack` alone frames each message.
"""

import math
from collections.abc import Callable
from functools import partial
from struct import Struct
from typing import Final

from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED, EtcdError, Status
from kvstore.server.client_port.calls import parse_timeout
from kvstore.server.client_port.messages import PREFIX_BYTES, status_fields
from kvstore.server.client_port.unread import Unread, UnreadResponses
from kvstore.server.http2.connection import SHARE_BYTES, UNLIMITED, Connection
from kvstore.server.http2.frames import DATA, END_HEADERS, END_STREAM, FRAME_BYTES, head
from kvstore.server.http2.head import HeadCache
from kvstore.server.http2.hpack import indexed, literal
from kvstore.server.http2.sending import Stream, nothing
from kvstore.server.http2.upload_memory import UploadMemory
from kvstore.server.http2.uploads import Body, Section

STATUS_200: Final = b"\x88"
"""``:status: 200``, entry 8 of the static table."""

_CONTENT_TYPE: Final = (b"content-type", b"application/grpc")
_STATUS_OK: Final = (b"grpc-status", b"0")
RESPONSE_HEADERS: Final = STATUS_200 + literal(*_CONTENT_TYPE)
"""The header section of every response."""
OK_TRAILERS: Final = literal(*_STATUS_OK)

_FIRST_START: Final = STATUS_200 + indexed(*_CONTENT_TYPE)
_FIRST_OK: Final = indexed(*_STATUS_OK)
# Later responses refer to these fields as the two newest entries of the client's HPACK table.
_INDEXED_START: Final = STATUS_200 + b"\xbf"
_INDEXED_OK: Final = b"\xbe"

_HEADERS: Final = len(_INDEXED_START) << 8 | 1
_TRAILERS: Final = len(_INDEXED_OK) << 8 | 1
_TRAILER_FLAGS: Final = END_HEADERS | END_STREAM
_pack_start = Struct(">IBI2sIBIBI").pack
"""Packs a HEADERS frame with `_INDEXED_START`, a DATA frame header, and the message's prefix."""
_pack_trailers = Struct(">IBI1s").pack
"""Packs a HEADERS frame with `_INDEXED_OK`."""

UPLOAD_IDLE_S: Final = 60.0
"""Time after which an upload is aborted if its client could send more and does not, seconds."""

_MAX_TIMEOUT_MS: Final = 99_999_999
"""Longest grpc-timeout in milliseconds."""

MIN_TABLE_BYTES: Final = 4096
"""Smallest client HPACK table that is used. Below it, header fields are sent as literals."""


class GrpcConnection(Connection):
    """One client's connection.

    Attributes:
        common_name: from the client's certificate, if it identifies a user.
    """

    __slots__ = (
        "_after_frames",
        "_fields_indexed",
        "_literals_only",
        "_unread",
        "common_name",
    )

    def __init__(
        self,
        heads: HeadCache,
        peer: str = "",
        *,
        max_streams: int = UNLIMITED,
        ping_s: float = 0.0,
        upload_memory: UploadMemory | None = None,
        unread: UnreadResponses | None = None,
    ) -> None:
        super().__init__(
            heads,
            max_streams=max_streams,
            varying=b"grpc-timeout",
            ping_s=ping_s,
            upload_memory=upload_memory,
        )
        self.peer = peer
        self.common_name = ""
        self._fields_indexed = False
        """Whether content-type and grpc-status 0 are in the client's HPACK table."""
        self._literals_only = False
        """Whether the client's HPACK table is too small to be used."""
        self._unread = unread
        self._after_frames: dict[Callable[[], None], None] | None = None
        """The callbacks passed to `after_frames`; None unless frames are being handled."""

    def receive(self, data: bytes, now: float, share: int = SHARE_BYTES) -> int:
        callbacks: dict[Callable[[], None], None] = {}
        self._after_frames = callbacks
        consumed = super().receive(data, now, share)
        self._after_frames = None
        for notify in callbacks:
            notify()
        return consumed

    def after_frames(self, notify: Callable[[], None]) -> None:
        """Call a function once, after the frames that have arrived together are handled."""
        if self._after_frames is None:
            notify()
        else:
            self._after_frames[notify] = None

    def expire(self, now: float) -> None:
        """Refuse the uploads whose deadline has passed, and those that are silent too long.

        Some clients send their requests one by one, so progress on one upload keeps later ones
        alive.
        """
        self._now = now
        received_at = 0.0
        for upload in self.uploads(now):
            received_at = max(received_at, upload.received_at)
            upload.active_at = max(upload.active_at, received_at) if upload.queue is None else now
            silent = now - upload.active_at > UPLOAD_IDLE_S
            if silent or now - upload.began_at > _timeout_s(upload):
                self.give_up(upload)
                self.refuse(upload.number, CONTEXT_DEADLINE_EXCEEDED)

    def current_section(self, upload: Body) -> Section:
        """Deduct the time of the upload from the call's timeout."""
        elapsed_s = self._now - upload.began_at
        left_ms = 1000 * (_timeout_s(upload) - elapsed_s) if elapsed_s >= 0.001 else math.inf
        if left_ms > _MAX_TIMEOUT_MS:
            return upload.section
        return upload.section[0], b"%dm" % max(0, math.ceil(left_ms))

    def send_response(self, number: int, message: bytes) -> None:
        size = len(message) + PREFIX_BYTES
        if not (
            self._fields_indexed
            and size <= FRAME_BYTES
            and size <= self.window
            and size <= self.stream_window
        ):
            self._respond_slow_path(number, message, size)
            return
        self.streams.pop(number, None)
        self.window -= size
        self._sent += size
        out = self.out
        if not out:
            self.on_output()
        start = _pack_start(
            _HEADERS,
            END_HEADERS,
            number,
            _INDEXED_START,
            size << 8,
            0,
            number,
            0,
            size - PREFIX_BYTES,
        )
        out.append(start + message + _pack_trailers(_TRAILERS, _TRAILER_FLAGS, number, _INDEXED_OK))
        if self._window_increments or self._truncated:
            self.answered(number)

    def _respond_slow_path(self, number: int, message: bytes, size: int) -> None:
        """Send a long response, or one whose header fields are not in the HPACK table yet."""
        prefix = len(message).to_bytes(PREFIX_BYTES, "big")
        fits = size <= min(self.window, self.stream_window, FRAME_BYTES)
        if fits and not (self._fields_indexed or self._literals_only):
            # Both header blocks are sent now, so the client updates its HPACK table in this order.
            self._fields_indexed = True
            self.streams.pop(number, None)
            self.window -= size
            self.section(number, _FIRST_START, last=False)
            self.emit(head(size, DATA, 0, number), prefix, message)
            self.section(number, _FIRST_OK, last=True)
            self.answered(number)
            return
        stream = Stream(self, number, ended=number not in self._truncated)
        self._truncated.discard(number)
        self.streams[number] = stream
        stream.respond(RESPONSE_HEADERS)
        stream.write(prefix)
        stream.write(message)
        stream.finish(OK_TRAILERS)
        if not stream.closed and self._unread is not None:
            # An abort resets the stream with an error that gRPC does not take as safe to retry.
            response = self._unread.add(stream, message)
            stream.on_change = partial(_discard_if_closed, stream, self._unread, response)

    def refuse(self, number: int, status: Status) -> None:
        """Send an error status as a trailers-only response."""
        self.streams.pop(number, None)
        self.section(number, RESPONSE_HEADERS + status_fields(status), last=True)
        self.answered(number)

    def table_resized(self, size: int) -> None:
        """Use literals if the client's HPACK table is smaller than the default."""
        if size < MIN_TABLE_BYTES:
            self._fields_indexed = False
            self._literals_only = True
            self._size_update = b"\x20"  # the new size is 0 (RFC 7541, section 4.2)


def _discard_if_closed(stream: Stream, unread: UnreadResponses, response: Unread) -> None:
    if stream.closed:
        stream.on_change = nothing
        unread.discard(response)


def _timeout_s(upload: Body) -> float:
    """Return the timeout of a call. A malformed one is reported once the call is complete."""
    head, timeout = upload.section
    timeout = timeout or (head.plan and head.plan.timeout)
    try:
        return parse_timeout(timeout) if timeout else math.inf
    except EtcdError:
        return math.inf
