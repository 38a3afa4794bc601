"""An HTTP/2 connection that answers gRPC calls.

A successful unary call is answered by three frames, always with the same header fields. They are
put into the client's table once, and then each answer is one `struct.pack` around its message.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from struct import Struct
from typing import Final

from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED, EtcdError, Status
from kvstore.server.front.calls import parse_timeout
from kvstore.server.front.messages import PREFIX_BYTES, status_fields
from kvstore.server.http2.connection import SHARE_BYTES, UNLIMITED, Connection
from kvstore.server.http2.frames import DATA, END_HEADERS, END_STREAM, FRAME_BYTES, head
from kvstore.server.http2.head import Heads
from kvstore.server.http2.hpack import indexed, literal
from kvstore.server.http2.sending import Stream, nothing
from kvstore.server.http2.upload_memory import UploadMemory
from kvstore.server.http2.uploads import Body, Section

STATUS_200: Final = b"\x88"
"""``:status: 200``, entry 8 of the static table."""

_CONTENT_TYPE: Final = (b"content-type", b"application/grpc")
_STATUS_OK: Final = (b"grpc-status", b"0")
START: Final = STATUS_200 + literal(*_CONTENT_TYPE)
"""The header section of every answer."""
OK: Final = literal(*_STATUS_OK)

_FIRST_START: Final = STATUS_200 + indexed(*_CONTENT_TYPE)
_FIRST_OK: Final = indexed(*_STATUS_OK)
# The two newest entries of the client's table, from then on.
_INDEXED_START: Final = STATUS_200 + b"\xbf"
_INDEXED_OK: Final = b"\xbe"

_HEADERS: Final = len(_INDEXED_START) << 8 | 1
_TRAILERS: Final = len(_INDEXED_OK) << 8 | 1
_LAST: Final = END_HEADERS | END_STREAM
_pack_start = Struct(">IBI2sIBIBI").pack
"""HEADERS with `_INDEXED_START`, the head of DATA, and the message's prefix."""
_pack_trailers = Struct(">IBI1s").pack
"""HEADERS with `_INDEXED_OK`."""

READS_WAIT_BYTES: Final = 64 << 20
WAITING_BYTES: Final = 128 << 20
FEW_RESPONSES: Final = 2
"""Unread answers to unary calls of one connection after which further reads wait, and after which
all requests do, if there are more than a few. So small calls need not wait for a single long
answer. Streams do not count: each stops by itself."""

SILENCE_S: Final = 60.0
"""Time after which an upload is given up if its client could send more and does not, seconds."""

_MAX_TIMEOUT_MS: Final = 99_999_999
"""Longest grpc-timeout in milliseconds."""

SMALL_TABLE: Final = 4096
"""A client whose table is smaller gets literals."""


class GrpcConnection(Connection):
    """One client's connection.

    Attributes:
        peer: the client's address as ``host:port``; empty if it has none.
        common_name: in its certificate, if that stands for a user.
    """

    __slots__ = (
        "_after_frames",
        "_fields_indexed",
        "_literals_only",
        "_unread",
        "_unread_bytes",
        "common_name",
        "peer",
    )

    def __init__(
        self,
        heads: Heads,
        peer: str = "",
        *,
        max_streams: int = UNLIMITED,
        ping_s: float = 0.0,
        upload_memory: UploadMemory | None = None,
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
        """Whether the usual fields are in the client's table."""
        self._literals_only = False
        """Whether they may not be put there."""
        self._unread = self._unread_bytes = 0
        """Number and bytes of the answers to unary calls that have not left completely."""
        self._after_frames: dict[Callable[[], None], None] | None = None
        """What `after_frames` was given; None unless frames are being handled."""

    def receive(self, data: bytes, now: float, share: int = SHARE_BYTES) -> int:
        due: dict[Callable[[], None], None] = {}
        self._after_frames = due
        done = super().receive(data, now, share)
        self._after_frames = None
        for notify in due:
            notify()
        return done

    def after_frames(self, notify: Callable[[], None]) -> None:
        """Call a function once, after the frames that have arrived together are handled."""
        if self._after_frames is None:
            notify()
        else:
            self._after_frames[notify] = None

    def expire(self, now: float) -> None:
        """Refuse the uploads whose deadline has passed, and those that are silent too long.

        Some clients send one request after the other, so an older upload's bytes count too.
        """
        self._now, received_at = now, 0.0
        for upload in self.uploads(now):
            received_at = max(received_at, upload.received_at)
            upload.active_at = max(upload.active_at, received_at) if upload.queue is None else now
            silent = now - upload.active_at > SILENCE_S
            if silent or now - upload.began_at > _timeout_s(upload):
                self.give_up(upload)
                self.refuse(upload.number, CONTEXT_DEADLINE_EXCEEDED)

    def current_section(self, upload: Body) -> Section:
        """Deduct the time of the upload from the call's timeout."""
        taken_s = self._now - upload.began_at
        left_ms = 1000 * (_timeout_s(upload) - taken_s) if taken_s >= 0.001 else math.inf
        if left_ms > _MAX_TIMEOUT_MS:
            return upload.section
        return upload.section[0], b"%dm" % max(0, math.ceil(left_ms))

    @property
    def backed_up(self) -> bool:
        """Whether the client has to read answers before its next read begins."""
        return self._unread_bytes >= READS_WAIT_BYTES and self._unread > FEW_RESPONSES

    @property
    def blocked(self) -> bool:
        """Whether the client has to read answers before any further request is served."""
        return self._unread_bytes >= WAITING_BYTES and self._unread > FEW_RESPONSES

    def send_response(self, number: int, message: bytes) -> None:
        """Answer a unary call."""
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
        out.append(start + message + _pack_trailers(_TRAILERS, _LAST, number, _INDEXED_OK))
        if self._window_increments or self._truncated:
            self.answered(number)

    def _respond_slow_path(self, number: int, message: bytes, size: int) -> None:
        """Answer when the fields are not in the client's table yet, or the message is long."""
        prefix = len(message).to_bytes(PREFIX_BYTES, "big")
        fits = size <= min(self.window, self.stream_window, FRAME_BYTES)
        if fits and not (self._fields_indexed or self._literals_only):
            # Both sections leave now, so the table changes in the order in which they are read.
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
        stream.respond(START)
        stream.write(prefix)
        stream.write(message)
        stream.finish(OK)
        if not stream.gone:
            self._unread += 1
            self._unread_bytes += size
            stream.on_change = partial(self._on_response_progress, stream, size)

    def _on_response_progress(self, stream: Stream, size: int) -> None:
        if stream.gone:
            stream.on_change = nothing
            self._unread -= 1
            self._unread_bytes -= size

    def refuse(self, number: int, status: Status) -> None:
        """Answer a call with an error. It travels in the only header section."""
        self.streams.pop(number, None)
        self.section(number, START + status_fields(status), last=True)
        self.answered(number)

    def table_resized(self, size: int) -> None:
        """Use literals if the client's table is smaller than usual."""
        if size < SMALL_TABLE:
            self._fields_indexed = False
            self._literals_only = True
            self._size_update = b"\x20"  # the new size is 0 (RFC 7541, section 4.2)


def _timeout_s(upload: Body) -> float:
    """Return the timeout of a call. A malformed one is reported once the call is complete."""
    head, timeout = upload.section
    timeout = timeout or (head.plan and head.plan.timeout)
    try:
        return parse_timeout(timeout) if timeout else math.inf
    except EtcdError:
        return math.inf
