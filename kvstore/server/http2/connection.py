"""Parse and handle the frames that a client sends on one HTTP/2 connection (RFC 9113).

Most calls of a gRPC client are two frames: a header section that was seen before, and a body in one
piece. `Connection.receive` handles these in its loop and calls nothing else for them. All other
frames go to a method of their kind.

A stream is in one of four states: its body is incomplete or held back (`_waiting`), it waits for
the application (`requests`), it is being served (`streams`), or it is closed. Closed streams are
forgotten, unless the server has reset them: their client may still be sending (`_ignored`).
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvstore.server.http2 import frames
from kvstore.server.http2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES,
    HEAD_BYTES,
    HEADERS,
    MAX_STREAM,
    MAX_WINDOW,
    PADDED,
    PING,
    PREFACE,
    WITH_PRIORITY,
    ConnectionFailure,
    Error,
    read_head,
    read_uint32,
)
from kvstore.server.http2.head import MAX_LIST_BYTES, HeadCache, Malformed, TooLarge, check_trailers
from kvstore.server.http2.hpack import BadBlock, Decoder, Field
from kvstore.server.http2.rate_limit import ControlFrameLimiter
from kvstore.server.http2.sending import (
    CONNECTION_WINDOW,
    NARROW_WINDOW,
    STREAM_WINDOW,
    Sender,
    Stream,
    nothing,
)
from kvstore.server.http2.upload_memory import UploadMemory, without_services
from kvstore.server.http2.uploads import Body, Section

UNLIMITED: Final = 2**32 - 1
"""The value of `max_streams` that means no limit."""

SHARE_BYTES: Final = 16_384
"""Bytes of small frames handled before other connections may run: a few hundred requests."""

KEPT_BLOCKS: Final = 100
KEPT_BLOCK_BYTES: Final = 1024
"""Number and maximum size of the decoded header blocks that are cached for later requests."""

MAX_IGNORED_STREAMS: Final = 1000
"""Number of streams reset by the server whose late frames are ignored."""

MAX_SKIPPED_RANGES: Final = 100
"""Number of gaps in the stream ids that are remembered, to choose the right error code."""

BODY_BYTES: Final = 512
"""Estimated memory of an incomplete request, not counting its bytes."""

SHORT_BODY_BYTES: Final = 2 * FRAME_BYTES
"""Most bytes of a body buffered without upload accounting while its last frame may be in the same
input. Together with that frame, they still fit into the stream's initial window."""

END_BYTES: Final = 1
"""Spare flow-control window after a request's last byte. END_STREAM needs no window, but nghttp2
and Rust's h2 send it only while the window is open."""

CREDIT_INTERVAL_S: Final = 1.0
"""Longest silence of the server while an upload arrives. A gRPC client pings a silent server, and
gives up if that ping waits too long behind the upload."""

_TOO_LONG: Final = (FRAME_BYTES + 1) << 8
_DRAIN_PING: Final = b"draining"


class Connection(Sender):
    """One client's connection.

    Attributes:
        abort: ends the connection at once, without sending anything more.
        requests: id -> (section, body), to be taken with `take_requests`. The body is complete, or
            a `Stream` if the application has asked for one.
        busy: whether `receive` has left complete frames for the next call.
        over: whether the connection has ended; `failure` says why. Send what is left and close it.
        drain_pending: whether `announce_drain` waits for the client's acknowledgement.
        announces_unlimited: whether SETTINGS names the stream limit even if there is none.
    """

    __slots__ = (
        "_block",
        "_blocks",
        "_credit",
        "_credit_returned_at",
        "_decoder",
        "_draining",
        "_heads",
        "_highest",
        "_ignored",
        "_max_streams",
        "_narrow",
        "_now",
        "_preface_read",
        "_skipped",
        "_truncated",
        "_unreturned_credit",
        "_upload_memory",
        "_waiting",
        "abort",
        "announces_unlimited",
        "busy",
        "drain_pending",
        "failure",
        "limiter",
        "over",
        "requests",
    )

    def __init__(
        self,
        heads: HeadCache,
        *,
        max_streams: int = UNLIMITED,
        varying: bytes | None = None,
        ping_s: float = 0.0,
        upload_memory: UploadMemory | None = None,
    ) -> None:
        """Args:
        max_streams: streams that may be open at a time.
        varying: see `hpack.Decoder`.
        ping_s: see `rate_limit.ControlFrameLimiter`.
        upload_memory: shared by all connections of a port.
        """
        super().__init__()
        self.requests: dict[int, tuple[Section, bytes | Stream]] = {}
        self.busy = self.over = self.drain_pending = self.announces_unlimited = False
        self.failure: ConnectionFailure | None = None
        self.abort: Callable[[], object] = nothing
        self.limiter = ControlFrameLimiter(ping_s)
        self._heads = heads
        self._upload_memory = upload_memory or without_services()
        self._decoder = Decoder(varying)
        self._blocks: dict[bytes, Section] = {}
        self._max_streams = max_streams
        self._preface_read = self._draining = self._narrow = False
        self._now = 0.0
        self._waiting: dict[int, Section | Body] = {}
        self._truncated: set[int] = set()
        """Streams whose request was passed on although the client is still sending its body."""
        self._ignored: dict[int, None] = {}
        self._skipped: list[range] = []
        self._highest = -1
        """The highest stream id so far."""
        self._credit = CONNECTION_WINDOW
        """Bytes of bodies that the client may still send."""
        self._credit_returned_at = 0.0
        self._unreturned_credit = 0
        """Bytes consumed, but not yet returned to the client in a WINDOW_UPDATE."""
        self._block: tuple[int, int, bytearray] | None = None
        """(stream, flags, bytes) of a header block that continues in the next frame."""

    def take_requests(self) -> dict[int, tuple[Section, bytes | Stream]]:
        requests, self.requests = self.requests, {}
        self.limiter.requested(len(requests))
        return requests

    def return_requests(self, requests: dict[int, tuple[Section, bytes | Stream]]) -> None:
        """Put back the requests from the last `take_requests` that were not served."""
        self.requests = requests
        self.limiter.requested(-len(requests))

    @property
    def idle(self) -> bool:
        return not (self.streams or self.requests or self._waiting)

    def uploads(self, now: float) -> list[Body]:
        """Return the requests not yet passed to the application, oldest first."""
        for number, waiting in list(self._waiting.items()):
            if type(waiting) is tuple:  # no byte of its body has come
                upload = self._waiting[number] = Body(
                    self, now, now, number=number, section=waiting
                )
                self._upload_memory.add(upload, BODY_BYTES)
        return [upload for upload in self._waiting.values() if type(upload) is Body]

    def give_up(self, upload: Body) -> None:
        """Stop waiting for the rest of an upload. The caller must send a response."""
        if self._stop_waiting(upload.number) and not upload.complete:
            self._truncated.add(upload.number)

    def adjust_first_window(self) -> None:
        """Shrink the streams' initial window under memory pressure, and restore it afterwards."""
        if self._narrow != self._upload_memory.crowded and self._preface_read and not self.over:
            if self._narrow and self._waiting:
                return  # a larger window would let all waiting uploads send more together
            self._narrow = not self._narrow
            window = NARROW_WINDOW if self._narrow else STREAM_WINDOW
            self.emit(frames.settings({frames.INITIAL_WINDOW_SIZE: window}))
            for upload in self._waiting.values():
                if type(upload) is Body:
                    self._ask_for_window(upload)

    # Uploads (`uploads.Source`).

    def widen(self, upload: Body, size: int) -> None:
        """Let the client send `size` more bytes of an upload."""
        upload.credit += size
        self.emit(frames.window_update(upload.number, size))

    def _hand_over(self, upload: Body) -> None:
        self._stop_waiting(upload.number)
        self.requests[upload.number] = (self.current_section(upload), bytes(upload.data))
        if upload.granted:
            self.on_output()  # triggers serving, since no further input may arrive

    def current_section(self, upload: Body) -> Section:
        """Return an upload's header section. A subclass adjusts the timeout in it."""
        return upload.section

    def refuse_upload(self, upload: Body) -> None:
        """Reset an upload with REFUSED_STREAM, so that its client may retry (section 8.7)."""
        self.reset(upload.number, Error.REFUSED_STREAM)

    def newest(self) -> Body:
        """Return the newest upload. There must be at least one."""
        return next(each for each in reversed(self._waiting.values()) if type(each) is Body)

    def _stop_waiting(self, number: int) -> bool:
        """Drop an incomplete request. Returns whether there was one."""
        request = self._waiting.pop(number, None)
        if type(request) is Body:
            self._upload_memory.release(request)
        return request is not None

    # The end of streams, and of the connection.

    def announce_drain(self) -> None:
        """Ask the client to open no more streams, and `drain` one round trip later.

        Requests that are already on their way are still served (section 6.8).
        """
        if not (self._draining or self.drain_pending or self.over):
            self.drain_pending = True
            self.emit(
                frames.goaway(MAX_STREAM, Error.NO_ERROR), frames.frame(PING, 0, 0, _DRAIN_PING)
            )

    def drain(self) -> None:
        """Accept no new streams (section 6.8). The client may retry them on another connection."""
        self.drain_pending = False
        if not self._draining and not self.over:
            self._draining = True
            self._max_streams = 0
            self.emit(frames.goaway(max(self._highest, 0), Error.NO_ERROR))

    def reset(self, number: int, code: Error) -> None:
        """Reset a stream with RST_STREAM (section 5.4.2)."""
        self.emit(frames.rst_stream(number, code))
        self.ignore(number)
        self._forget(number)

    def ignore(self, number: int) -> None:
        """Ignore what the client still sends on a stream that this side has ended."""
        self._ignored[number] = None
        if len(self._ignored) > MAX_IGNORED_STREAMS:
            del self._ignored[next(iter(self._ignored))]

    def answered(self, number: int) -> None:
        """Clean up after the response to a request that had no `Stream`."""
        self._window_increments.pop(number, None)
        if number in self._truncated:
            self._truncated.discard(number)
            self.emit(frames.rst_stream(number, Error.NO_ERROR))
            self.ignore(number)

    def on_response_sent(self) -> None:
        self.limiter.answered()

    def return_credit(self, size: int) -> None:
        """Return flow-control credit for `size` consumed bytes, in batches of half a window."""
        self._unreturned_credit += size
        if self._unreturned_credit >= CONNECTION_WINDOW // 2:
            self._send_credit()

    def _send_credit(self) -> None:
        if self._unreturned_credit:
            self.emit(frames.window_update(0, self._unreturned_credit))
            self._credit += self._unreturned_credit
            self._unreturned_credit = 0
            self._credit_returned_at = self._now

    def lost(self) -> None:
        """Drop all requests and cancel all streams, because the connection has ended."""
        self.over = True
        self.requests.clear()
        uploads = [each for each in self._waiting.values() if type(each) is Body]
        self._waiting.clear()
        self._upload_memory.release(*uploads)
        streams, self.streams = self.streams, {}
        for state in streams.values():
            state.leave()

    def fail(self, failure: ConnectionFailure) -> None:
        """End the connection because its client has broken a rule (section 5.4.1)."""
        self.failure = ConnectionFailure(failure.code, str(failure))  # drops the traceback
        self.flush_lazy()
        self.emit(frames.goaway(max(self._highest, 0), failure.code, str(failure)))
        self.lost()

    def receive(self, data: bytes, now: float, share: int = SHARE_BYTES) -> int:
        """Handle frames, up to about `share` bytes. Return the number of bytes consumed.

        The rest is a partial frame or, if `busy` is set, work for the next time slice. Pass it
        again, followed by any new input.
        """
        self._now = now
        self.busy = False
        if self.over:
            return len(data)
        try:
            return self._receive(data, share)
        except ConnectionFailure as failure:
            self.fail(failure)
        except BadBlock as error:
            self.fail(ConnectionFailure(Error.COMPRESSION_ERROR, str(error)))
        return len(data)

    def _receive(self, data: bytes, share: int) -> int:
        size = len(data)
        at = 0
        if not self._preface_read:
            at = self._read_preface(data)
            if not at:
                return 0
        waiting = self._waiting
        blocks = self._blocks
        requests = self.requests
        decoder = self._decoder
        free_streams = self._free_streams()
        share += at
        received = 0
        first_frames: dict[int, bytes] = {}
        between_blocks = self._block is None
        while at + HEAD_BYTES <= size:
            if at > share:
                self.busy = True
                break
            word, flags, stream = read_head(data, at)
            start = at + HEAD_BYTES
            end = start + (word >> 8)
            if word >= _TOO_LONG:
                raise ConnectionFailure(Error.FRAME_SIZE_ERROR, "a frame is too long")
            if end > size:
                break
            at = end
            kind = word & 0xFF
            if (
                kind == HEADERS
                and flags == END_HEADERS
                and between_blocks
                and free_streams > 0
                and stream & 1
                and self._highest < stream <= MAX_STREAM
            ):
                block = data[start:end]
                section = blocks.get(block)
                if section is None and (head := decoder.repeated(block)) is not None:
                    section = (head, decoder.varied)
                    blocks.clear()  # the HPACK table has changed
                if section is not None:
                    if stream > self._highest + 2:
                        self._skip(stream)
                    self._highest = stream
                    free_streams -= 1
                    if section[0].streamed:
                        self._begin(stream, section, ended=False)
                        continue
                    # Fast path: the next frame is nearly always the whole body.
                    if end + HEAD_BYTES <= size:
                        word, flags, number = read_head(data, end)
                        length = word >> 8
                        start = end + HEAD_BYTES
                        if (
                            number == stream
                            and word & 0xFF == DATA
                            and flags == END_STREAM
                            and start + length <= size
                            and length <= FRAME_BYTES
                            and section[0].length in (None, length)
                        ):
                            at = start + length
                            requests[stream] = (section, data[start:at])
                            received += length
                            continue
                    waiting[stream] = section
                    continue
                self._section(flags, stream, block)
                free_streams -= 1
                continue
            state = waiting.get(stream) if kind == DATA and between_blocks else None
            if type(state) is tuple:
                # Clients with many calls often send all header blocks first, then the bodies.
                length = end - start
                first = first_frames.get(stream, b"")
                if flags == END_STREAM and state[0].length in (None, len(first) + length):
                    del waiting[stream]
                    requests[stream] = (state, first_frames.pop(stream, b"") + data[start:end])
                    received += length
                    continue
                if not flags and length == FRAME_BYTES and len(first) < SHORT_BODY_BYTES:
                    first_frames[stream] = first + data[start:end]
                    received += length
                    share += length
                    continue
            if first_frames:
                self._begin_uploads(first_frames)
            self._frame(kind, flags, stream & MAX_STREAM, data[start:end])
            if kind == DATA:
                share += end - start - (end - start) % 1024  # long frames cost little per byte
            elif kind == frames.SETTINGS:
                share -= len(self.streams)  # charge for resizing every stream's window
            between_blocks = self._block is None
            if self._max_streams != UNLIMITED:
                free_streams = self._free_streams()
        if first_frames:
            self._begin_uploads(first_frames)
        if received:
            self._use_credit(received)
            self.return_credit(received)
        if at > NARROW_WINDOW and not self._narrow:
            self.adjust_first_window()
        return at

    def _begin_uploads(self, first_frames: dict[int, bytes]) -> None:
        """Turn the bodies whose last frame has not followed at once into uploads."""
        for stream, data in first_frames.items():
            self._append_body(stream, data, len(data), ended=False)
        first_frames.clear()

    def _free_streams(self) -> int:
        return self._max_streams - len(self.streams) - len(self._waiting) - len(self.requests)

    def _read_preface(self, data: bytes) -> int:
        """Check the client preface (section 3.4). Return its length, or 0 if incomplete."""
        if not data.startswith(PREFACE):
            if PREFACE.startswith(data):
                return 0
            raise ConnectionFailure(Error.PROTOCOL_ERROR, "this is not HTTP/2")
        if len(data) < len(PREFACE) + HEAD_BYTES:
            return 0
        if read_head(data, len(PREFACE))[0] & 0xFF != frames.SETTINGS:
            raise ConnectionFailure(Error.PROTOCOL_ERROR, "the first frame is not SETTINGS")
        self._preface_read = True
        settings = {
            frames.MAX_CONCURRENT_STREAMS: self._max_streams,
            frames.INITIAL_WINDOW_SIZE: STREAM_WINDOW,
            frames.MAX_HEADER_LIST_SIZE: MAX_LIST_BYTES,
        }
        if self._max_streams == UNLIMITED and not self.announces_unlimited:
            del settings[frames.MAX_CONCURRENT_STREAMS]
        self.emit(
            frames.settings(settings),
            frames.window_update(0, CONNECTION_WINDOW - INITIAL_CREDIT),
        )
        return len(PREFACE)

    def _frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        block = self._block
        if block is not None and (kind != CONTINUATION or stream != block[0]):
            raise ConnectionFailure(Error.PROTOCOL_ERROR, "a frame within a header block")
        if kind > HEADERS and kind not in _NOT_RATE_LIMITED:
            self.limiter.spend(self._now)
        if kind < len(_HANDLERS):  # unknown frame types are ignored (section 5.5)
            _HANDLERS[kind](self, flags, stream, payload)

    def _data(self, flags: int, stream: int, payload: bytes) -> None:
        size = len(payload)
        ended = bool(flags & END_STREAM)
        self._use_credit(size)
        payload = _unpadded(flags, payload)
        if not payload and not ended:
            self.limiter.spend(self._now)
        state: Any = self._waiting.get(stream) or self.streams.get(stream)
        self.return_credit(size)  # an unread stream must not exhaust the connection's window
        if type(state) is Stream and not state.ended:
            state.arrived(payload, size, ended=ended)
            return
        if type(state) is tuple or (type(state) is Body and not state.complete):
            self._append_body(stream, payload, size, ended=ended)
        elif stream in self._truncated:
            if ended:
                self._truncated.discard(stream)
        else:
            self._on_late_frame(stream, "data")

    def _append_body(self, stream: int, data: bytes, size: int, *, ended: bool) -> None:
        """Add to a body that the application wants as a whole."""
        upload = self._waiting[stream]
        if isinstance(upload, tuple):
            upload = Body(self, self._now, self._now, number=stream, section=upload)
            self._waiting[stream] = upload
        upload.data += data
        upload.credit -= size
        upload.complete = ended
        if data:
            upload.received_at = self._now
        head = upload.section[0]
        length = len(upload.data)
        if upload.credit < 0:
            self.reset(stream, Error.FLOW_CONTROL_ERROR)
        elif head.length is not None and (length > head.length or (ended and length < head.length)):
            self.reset(stream, Error.PROTOCOL_ERROR)
        elif ended and not upload.granted:
            self._hand_over(upload)
        elif not ended and head.can_end_early(upload.data):
            self._hand_over(upload)
            self._truncated.add(stream)
        else:
            self._hold(upload, len(data), size - len(data))

    def _hold(self, upload: Body, size: int, padding: int) -> None:
        """Account for new bytes of an upload, then queue it for hand-over or for more window."""
        self._upload_memory.add(upload, size + (0 if upload.held else BODY_BYTES))
        if upload.number not in self._waiting:  # it has just been refused
            return
        if upload.complete:
            self._upload_memory.completed(upload, partial(self._hand_over, upload))
            return
        if padding:
            self.widen(upload, padding)
        if self._now >= max(upload.began_at, self._credit_returned_at) + CREDIT_INTERVAL_S:
            self._send_credit()
        upload.size = upload.size or upload.section[0].expected(upload.data)
        self._ask_for_window(upload)

    def _ask_for_window(self, upload: Body) -> None:
        initial_window = NARROW_WINDOW if self._narrow else STREAM_WINDOW
        if upload.needs_window(initial_window - END_BYTES):
            self._upload_memory.ask(upload)

    def _use_credit(self, size: int) -> None:
        self._credit -= size
        if self._credit < 0:
            raise ConnectionFailure(Error.FLOW_CONTROL_ERROR, "more data than the window allows")

    def _on_late_frame(self, stream: int, what: str) -> None:
        """Handle a frame for a stream on which the client may not send it any more."""
        if stream > self._highest or not stream & 1:
            raise ConnectionFailure(Error.PROTOCOL_ERROR, f"{what} on stream {stream}, not open")
        if stream in self._ignored or self._draining:
            return
        if stream in self.streams or self._is_open(stream):  # half-closed (section 5.1)
            self.reset(stream, Error.STREAM_CLOSED)
        elif what == "data":
            self.emit(frames.rst_stream(stream, Error.STREAM_CLOSED))
            self.ignore(stream)
        else:
            used = not any(stream in gap for gap in self._skipped)
            code = Error.STREAM_CLOSED if used else Error.PROTOCOL_ERROR
            raise ConnectionFailure(code, f"{what} on stream {stream}, which is closed")

    # Header sections.

    def _headers(self, flags: int, stream: int, payload: bytes) -> None:
        if not stream & 1:
            raise ConnectionFailure(Error.PROTOCOL_ERROR, f"a request on stream {stream}")
        payload = _unpadded(flags, payload)
        if flags & WITH_PRIORITY:
            if len(payload) < 5:
                raise ConnectionFailure(Error.FRAME_SIZE_ERROR, "HEADERS without its priority")
            if read_uint32(payload)[0] & MAX_STREAM == stream:
                flags |= _MALFORMED
            payload = payload[5:]
        if flags & END_HEADERS:
            self._section(flags, stream, payload)
        else:
            self._block = (stream, flags, bytearray(payload))

    def _continuation(self, flags: int, stream: int, payload: bytes) -> None:
        if self._block is None:
            raise ConnectionFailure(Error.PROTOCOL_ERROR, "CONTINUATION without HEADERS")
        _, first_flags, block = self._block
        block += payload
        if len(block) > MAX_LIST_BYTES:
            raise ConnectionFailure(Error.ENHANCE_YOUR_CALM, "a header block is too long")
        if flags & END_HEADERS:
            self._block = None
            self._section(first_flags, stream, bytes(block))

    def _section(self, flags: int, stream: int, block: bytes) -> None:
        """Handle a complete header block. It is always decoded, to keep HPACK in sync."""
        decoder = self._decoder
        old_changes = self._decoder.changes
        fields = decoder.decode(block)
        if decoder.changes != old_changes and self._blocks:
            self._blocks.clear()  # the same bytes may now mean something else
        ended = bool(flags & END_STREAM)
        if stream <= self._highest:
            self._trailers(stream, fields, ended=ended)
            return
        if stream > self._highest + 2:
            self._skip(stream)
        self._highest = stream
        if self._draining:
            return
        try:
            if flags & _MALFORMED:
                raise Malformed("a stream depends on itself")
            section = (self._heads.of(fields), decoder.varied)
        except TooLarge:
            self.reset(stream, Error.ENHANCE_YOUR_CALM)
            return
        except Malformed:
            self.reset(stream, Error.PROTOCOL_ERROR)
            return
        if self._max_streams != UNLIMITED and self._free_streams() <= 0:
            self.reset(stream, Error.REFUSED_STREAM)
            return
        self._begin(stream, section, ended=ended)
        head = section[0]
        if decoder.changes != old_changes:
            decoder.remember(block, head)
            return
        if len(block) <= KEPT_BLOCK_BYTES:
            if len(self._blocks) >= KEPT_BLOCKS:
                self._blocks.clear()
            self._blocks[block] = section

    def _begin(self, stream: int, section: Section, *, ended: bool) -> None:
        head, varied = section
        if ended and head.length:
            self.reset(stream, Error.PROTOCOL_ERROR)
        elif head.streamed:
            opened = Stream(self, stream, head, varied, ended=ended)
            self.streams[stream] = opened
            self.requests[stream] = (section, opened)
        elif ended:
            self.requests[stream] = (section, b"")
        else:
            self._waiting[stream] = section

    def _trailers(self, stream: int, fields: list[Field], *, ended: bool) -> None:
        """Handle a request's trailers. They end its body, and their content is ignored."""
        state: Any = self._waiting.get(stream) or self.streams.get(stream)
        is_open = (
            type(state) is tuple
            or (type(state) is Body and not state.complete)
            or (type(state) is Stream and not state.ended)
        )
        if not is_open and stream not in self._truncated:
            self._on_late_frame(stream, "a header section")
            return
        try:
            check_trailers(fields)
        except Malformed:
            ended = False
        if not ended:
            self.reset(stream, Error.PROTOCOL_ERROR)
        elif type(state) is Stream:
            state.arrived(b"", 0, ended=True)
        elif state is None:
            self._truncated.discard(stream)
        else:
            self._append_body(stream, b"", 0, ended=True)

    def _skip(self, stream: int) -> None:
        if len(self._skipped) < MAX_SKIPPED_RANGES:
            self._skipped.append(range(self._highest + 2, stream, 2))

    # Control frames.

    def _priority(self, flags: int, stream: int, payload: bytes) -> None:
        if not stream:
            raise ConnectionFailure(Error.PROTOCOL_ERROR, "PRIORITY on stream 0")
        if len(payload) != 5:
            self.reset(stream, Error.FRAME_SIZE_ERROR)
        elif read_uint32(payload)[0] & MAX_STREAM == stream:
            self.reset(stream, Error.PROTOCOL_ERROR)

    def _rst_stream(self, flags: int, stream: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFailure(Error.FRAME_SIZE_ERROR, "RST_STREAM of a wrong size")
        if stream > self._highest or not stream & 1:
            raise ConnectionFailure(Error.PROTOCOL_ERROR, "RST_STREAM on an idle stream")
        if not self._forget(stream):  # cancelling an open request is not rate-limited
            self.limiter.spend(self._now)

    def _forget(self, stream: int) -> bool:
        """Drop a stream in whatever state it is. Returns whether it was open."""
        was_pending = self._stop_waiting(stream) or self.requests.pop(stream, None) is not None
        self._window_increments.pop(stream, None)
        self._truncated.discard(stream)
        state = self.streams.pop(stream, None)
        if state is not None:
            state.leave()
        return was_pending or state is not None

    def _settings(self, flags: int, stream: int, payload: bytes) -> None:
        if stream:
            raise ConnectionFailure(Error.PROTOCOL_ERROR, "SETTINGS on a stream")
        if len(payload) % 6 or (flags & ACK and payload):
            raise ConnectionFailure(Error.FRAME_SIZE_ERROR, "SETTINGS of a wrong size")
        if flags & ACK:
            return
        window = self.stream_window
        for name, value in frames.read_settings(payload):
            self._setting(name, value)
            if name == frames.INITIAL_WINDOW_SIZE:
                window = value
        if window != self.stream_window:
            self.resize(window)
        self.emit(frames.frame(frames.SETTINGS, ACK, 0))
        self.push()

    def _setting(self, name: int, value: int) -> None:
        if name == frames.INITIAL_WINDOW_SIZE:
            if value > MAX_WINDOW:
                raise ConnectionFailure(Error.FLOW_CONTROL_ERROR, "the window is too large")
        elif name == frames.MAX_FRAME_SIZE:
            if not FRAME_BYTES <= value < 2**24:
                raise ConnectionFailure(Error.PROTOCOL_ERROR, f"frames of {value} bytes")
        elif name == frames.ENABLE_PUSH:
            if value > 1:
                raise ConnectionFailure(Error.PROTOCOL_ERROR, f"ENABLE_PUSH is {value}")
        elif name == frames.HEADER_TABLE_SIZE:
            self.table_resized(value)

    def table_resized(self, size: int) -> None:
        """Handle a new size of the client's HPACK table. Only a subclass uses that table."""

    def _push_promise(self, flags: int, stream: int, payload: bytes) -> None:
        raise ConnectionFailure(Error.PROTOCOL_ERROR, "a client cannot push")

    def _ping(self, flags: int, stream: int, payload: bytes) -> None:
        if stream:
            raise ConnectionFailure(Error.PROTOCOL_ERROR, "PING on a stream")
        if len(payload) != 8:
            raise ConnectionFailure(Error.FRAME_SIZE_ERROR, "PING of a wrong size")
        if not flags & ACK:
            self.limiter.pinged(self._now, active=not self.idle)
            self.emit_lazily(frames.frame(PING, ACK, 0, payload))
        elif self.drain_pending and payload == _DRAIN_PING:
            self.drain()

    def _goaway(self, flags: int, stream: int, payload: bytes) -> None:
        """Only validate GOAWAY: the client closes the connection once it has its responses."""
        if stream:
            raise ConnectionFailure(Error.PROTOCOL_ERROR, "GOAWAY on a stream")
        if len(payload) < 8:
            raise ConnectionFailure(Error.FRAME_SIZE_ERROR, "GOAWAY of a wrong size")

    def _window_update(self, flags: int, stream: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFailure(Error.FRAME_SIZE_ERROR, "WINDOW_UPDATE of a wrong size")
        if stream and (stream > self._highest or not stream & 1):
            raise ConnectionFailure(Error.PROTOCOL_ERROR, "WINDOW_UPDATE on an idle stream")
        size = read_uint32(payload)[0] & MAX_WINDOW
        if not size:
            if not stream:
                raise ConnectionFailure(Error.PROTOCOL_ERROR, "WINDOW_UPDATE of nothing")
            self.reset(stream, Error.PROTOCOL_ERROR)
        elif not stream or stream in self.streams or self._is_open(stream):
            self.grow(stream, size)

    def _is_open(self, stream: int) -> bool:
        return stream in self._waiting or stream in self.requests


INITIAL_CREDIT: Final = 65_535
"""Bytes that a client may send before it has received the server's settings."""

_MALFORMED: Final = 0x100
"""An internal flag for a header block that must be refused after it is decoded."""

_NOT_RATE_LIMITED: Final = (frames.WINDOW_UPDATE, frames.RST_STREAM)
"""Frame types that normal requests need. `ControlFrameLimiter` counts the other control frames."""

_HANDLERS: Final = (
    Connection._data,
    Connection._headers,
    Connection._priority,
    Connection._rst_stream,
    Connection._settings,
    Connection._push_promise,
    Connection._ping,
    Connection._goaway,
    Connection._window_update,
    Connection._continuation,
)


def _unpadded(flags: int, payload: bytes) -> bytes:
    """Remove the padding of DATA or HEADERS (section 6.1)."""
    if not flags & PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise ConnectionFailure(Error.PROTOCOL_ERROR, "padding longer than its frame")
    return payload[1 : len(payload) - payload[0]]
