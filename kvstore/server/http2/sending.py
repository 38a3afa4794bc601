"""Send responses within the client's flow-control windows (RFC 9113, sections 5.2 and 6.9).

A response that fits is sent at once. Excess data waits in its `Stream`, so an unread stream blocks
no other. Streams with queued data are served round-robin, one frame at a time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Protocol

from kvstore.server.http2.frames import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES,
    HEADERS,
    MAX_WINDOW,
    ConnectionFailure,
    Error,
    head,
    rst_stream,
    window_update,
)

if TYPE_CHECKING:
    from kvstore.server.http2.connection import Connection
    from kvstore.server.http2.head import Head

INITIAL_WINDOW: Final = 65_535
"""The client's connection and stream windows until it changes them (section 6.9.2)."""

STREAM_WINDOW: Final = INITIAL_WINDOW
CONNECTION_WINDOW: Final = 16 << 20
"""Bytes of requests that a client may send before the server has read them. With a smaller initial
window, a client that sends before it has seen the settings gets a negative one, which some
mishandle."""

NARROW_WINDOW: Final = 1 << 10
"""Replaces `STREAM_WINDOW` under memory pressure (see `upload_memory`)."""

BULK_BYTES: Final = FRAME_BYTES
"""Response bytes in one socket write from which it also carries the delayed PING acknowledgements.
gRPC clients wait for those before they widen their windows."""

BATCH_BYTES: Final = 1 << 18
"""Most bytes of queued responses in one write to the socket."""


def nothing() -> None:
    """Do nothing: the default of callbacks."""


class Producer(Protocol):
    """A part of a response that is made only when the windows and the socket take it.

    Attributes:
        size: roughly how many bytes it has.
        is_done: whether it has ended. It has then released what it held.
        error: why it has ended early, if it has. Nothing else may then follow on its stream.
    """

    size: int
    is_done: bool
    error: Exception | None

    def read(self, most: int) -> bytes:
        """Return up to `most` bytes after a short step of work, perhaps none. Never raises."""

    def close(self) -> None:
        """End it early."""


class Sender:
    """The sending half of a connection.

    Attributes:
        out: frames that are to be sent, in order.
        on_output: called when `out` gets its first frame.
        on_lazy_output: called instead for a frame of `emit_lazily`; None turns delays off.
        peer: the client's address as ``host:port``; empty if it has none.
        clock: returns the time for `moved_at`.
        moved_at: when queued data was last sent.
        paused: whether the socket's buffer is full; set it with `pause` and `resume`.
        batch_bytes: replaces `BATCH_BYTES` if it is lowered.
        window: the client's flow-control window for the connection, bytes.
        stream_window: the client's initial window for each new stream, bytes.
        waiting_bytes: bytes of responses that wait for a window or for the socket.
        kept_bytes: buffered request bytes, the sum of `Stream.kept` over all streams.
        streams: id -> the object that serves the request. Its method `leave` is called if the
            client cancels. The application adds the requests that it cannot answer at once.
    """

    __slots__ = (
        "_lazy",
        "_ready",
        "_sent",
        "_size_update",
        "_window_increments",
        "batch_bytes",
        "clock",
        "kept_bytes",
        "moved_at",
        "on_lazy_output",
        "on_output",
        "out",
        "paused",
        "peer",
        "stream_window",
        "streams",
        "waiting_bytes",
        "window",
    )

    def __init__(self) -> None:
        self.out: list[bytes | memoryview] = []
        self.on_output: Callable[[], None] = nothing
        self.on_lazy_output: Callable[[], None] | None = None
        self._lazy: list[bytes] = []
        self.peer = ""
        self.clock: Callable[[], float] = float
        self.moved_at = 0.0
        self.paused = False
        self.batch_bytes = BATCH_BYTES
        self.window = self.stream_window = INITIAL_WINDOW
        self.waiting_bytes = self.kept_bytes = 0
        self.streams: dict[int, Any] = {}
        self._window_increments: dict[int, int] = {}
        """Window increments received for streams that have no `Stream` object yet."""
        self._ready: dict[int, Stream] = {}
        """Streams with something to send and an open window of their own."""
        self._sent = 0
        """Bytes of responses in `out`."""
        self._size_update = b""
        """A table size update that must begin the next header block (RFC 7541, section 4.2)."""

    def emit(self, *parts: bytes | memoryview) -> None:
        """Send whole frames."""
        if not self.out:
            self.on_output()
        self.out += parts

    def emit_lazily(self, frame: bytes) -> None:
        """Send a frame that may wait for `flush_lazy`, or for output of `BULK_BYTES`."""
        if self.on_lazy_output is None:
            self.emit(frame)
            return
        if not self._lazy:
            self.on_lazy_output()
        self._lazy.append(frame)

    def flush_lazy(self) -> None:
        """Send the frames of `emit_lazily`."""
        if self._lazy:
            self.emit(*self._lazy)
            self._lazy.clear()

    def section(self, number: int, block: bytes, *, last: bool) -> None:
        """Send a header section; `last` ends the response with it."""
        if self._size_update:
            block, self._size_update = self._size_update + block, b""
        self._sent += len(block)
        kind = HEADERS
        flags = END_STREAM if last else 0
        while len(block) > FRAME_BYTES:
            self.emit(head(FRAME_BYTES, kind, flags, number), block[:FRAME_BYTES])
            block = block[FRAME_BYTES:]
            kind = CONTINUATION
            flags = 0
        self.emit(head(len(block), kind, flags | END_HEADERS, number) + block)

    def take(self) -> bytes:
        """Return and clear the output. If `can_send_more` is then true, call `push` later."""
        if self._lazy and self._sent >= BULK_BYTES:
            self.out[:0], self._lazy = self._lazy, []
        data = b"".join(self.out)
        self.out.clear()
        if self._sent:
            self._sent = 0
            self.on_response_sent()
        return data

    def on_response_sent(self) -> None:
        """Hook: called when `take` returns bytes of a response."""

    @property
    def can_send_more(self) -> bool:
        """Whether a stream has queued data that the windows and the socket allow to be sent."""
        return bool(self._ready) and self.window > 0 and not self.paused

    def pause(self) -> None:
        """Send no more bodies: the socket's buffer is full."""
        self.paused = True

    def resume(self) -> None:
        self.paused = False
        self.push()

    def push(self) -> None:
        """Send queued data as far as the windows allow, round-robin over the streams."""
        ready = self._ready
        while ready and self.window > 0 and not self.paused and self._sent < self.batch_bytes:
            number = next(iter(ready))
            stream = ready.pop(number)
            stream.moved_at = self.moved_at = self.clock()
            stream.send_next()
            if stream.queue:
                if stream.window > 0:
                    ready[number] = stream
            else:
                stream.drained()

    def grow(self, number: int, size: int) -> None:
        """Apply a WINDOW_UPDATE to a stream, or to the connection if `number` is 0."""
        if not number:
            self.window += size
            if self.window > MAX_WINDOW:
                raise ConnectionFailure(Error.FLOW_CONTROL_ERROR, "the window is too large")
            self.push()
            return
        stream = self.streams.get(number)
        if type(stream) is not Stream:
            total = self._window_increments[number] = self._window_increments.get(number, 0) + size
            if total + self.stream_window > MAX_WINDOW:
                self.reset(number, Error.FLOW_CONTROL_ERROR)
            return
        stream.window += size
        if stream.window > MAX_WINDOW:
            self.reset(number, Error.FLOW_CONTROL_ERROR)
        elif stream.queue and stream.window > 0:
            self._ready[number] = stream
            self.push()

    def resize(self, size: int) -> None:
        """Apply a new initial window, which changes the windows of all streams (section 6.9.2).

        Nothing is sent yet: the client may count on the new window only once it is acknowledged.
        """
        change = size - self.stream_window
        self.stream_window = size
        for number, stream in self.streams.items():
            if type(stream) is Stream:
                stream.window += change
                if stream.window > MAX_WINDOW:
                    raise ConnectionFailure(Error.FLOW_CONTROL_ERROR, "a window is too large")
                if stream.window <= 0:
                    self._ready.pop(number, None)
                elif stream.queue:
                    self._ready[number] = stream

    def reset(self, number: int, code: Error) -> None:
        """Reset a stream with RST_STREAM (section 5.4.2)."""
        raise NotImplementedError


class Stream:
    """The buffers and windows of a stream whose request or response is sent in pieces.

    Attributes:
        id: the stream's number.
        head: the request's header section.
        varied: the value of the header field that varies between calls (see `hpack.Decoder`).
        ended: whether the whole request has arrived.
        responded: whether the response has begun.
        closed: whether the stream is finished, reset or disconnected. Nothing is sent any more.
        on_change: called when data arrives, when the queue has drained, and when `closed` is set.
        window: the client's flow-control window for this stream, bytes.
        queue: parts of the response that wait for a window or for the socket.
        kept: bytes of the request that wait in memory.
    """

    __slots__ = (
        "_connection",
        "_credit",
        "_expected",
        "_held",
        "_moved_bytes",
        "_received",
        "_trailers",
        "closed",
        "ended",
        "head",
        "id",
        "kept",
        "moved_at",
        "on_change",
        "queue",
        "responded",
        "varied",
        "window",
    )

    def __init__(
        self,
        connection: Connection,
        number: int,
        head: Head | None = None,
        varied: bytes = b"",
        *,
        ended: bool = True,
    ) -> None:
        self.id = number
        self.head = head
        self.varied = varied
        self.ended = ended
        self.closed = self.responded = False
        self.kept = self._moved_bytes = 0
        self.moved_at = 0.0
        self.on_change: Callable[[], None] = nothing
        self.window = connection.stream_window + connection._window_increments.pop(number, 0)
        self.queue: deque[memoryview | Producer] = deque()
        self._connection = connection
        self._credit = STREAM_WINDOW
        """The client's remaining window. Ignores `NARROW_WINDOW`, which may not have reached it."""
        self._expected = head.length if head is not None else None
        self._held = 0
        """Bytes received, but not yet returned to the client in a WINDOW_UPDATE."""
        self._received: list[bytes] = []
        self._trailers: bytes | None = None
        """The trailers, empty if there are none; None until the response is complete."""

    def read(self) -> bytes:
        """Return the buffered part of the request body, and replenish the client's window."""
        data = self._received[0] if len(self._received) == 1 else b"".join(self._received)
        self._received.clear()
        self.keep(-self.kept)
        if self._held >= NARROW_WINDOW // 2:
            self.widen(self._held)
            self._held = 0
        return data

    def keep(self, size: int) -> None:
        """Count `size` more bytes of the request as buffered, until the next `read`."""
        self.kept += size
        self._connection.kept_bytes += size

    def widen(self, size: int) -> None:
        """Let the client send `size` more bytes."""
        if not (self.ended or self.closed):
            self._connection.emit(window_update(self.id, size))
            self._credit += size

    @property
    def unread(self) -> bool:
        return bool(self._received)

    def arrived(self, data: bytes, size: int, *, ended: bool) -> None:
        """Buffer a piece of the body; `size` includes padding."""
        self._credit -= size
        self._held += size
        self.keep(size)
        if self._credit < 0:
            self._connection.reset(self.id, Error.FLOW_CONTROL_ERROR)
            return
        if data:
            self._received.append(data)
        if self._expected is not None:
            self._expected -= len(data)
            if self._expected < 0 or (ended and self._expected):
                self._connection.reset(self.id, Error.PROTOCOL_ERROR)
                return
        self.ended = ended
        self.on_change()

    def respond(self, block: bytes) -> None:
        """Send the header section of the response."""
        try:
            if not self.closed:
                self._connection.section(self.id, block, last=False)
            self.responded = True
        except Exception:  # it is unknown whether an error status needs a header section
            self._connection.abort()
            raise

    def write(self, data: bytes | memoryview) -> bool:
        """Send a part of the body. Returns False if it is queued: then wait for `on_change`."""
        connection = self._connection
        if self.closed or not data:
            return not self.queue
        size = len(data)
        if (
            not self.queue
            and not connection.paused
            and size <= FRAME_BYTES
            and size <= self.window
            and size <= connection.window
            and connection._sent < connection.batch_bytes
        ):
            self.window -= size
            connection.window -= size
            connection._sent += size
            connection.emit(head(size, DATA, 0, self.id), data)
            return True
        connection.waiting_bytes += size
        self._enqueue(memoryview(data))
        return not self.queue

    def produce(self, producer: Producer) -> None:
        """Send a producer's bytes as the next part of the body, or close it if that fails."""
        if self.closed:
            producer.close()
        else:
            self._enqueue(producer)

    def _enqueue(self, part: memoryview | Producer) -> None:
        try:
            self.queue.append(part)
            if self.window > 0:
                self._connection._ready[self.id] = self
                self._connection.push()
        except Exception:  # an error status could wait forever behind the queue
            self._connection.abort()
            raise

    @property
    def room(self) -> int:
        """The bytes that would be sent at once, without waiting in the queue."""
        connection = self._connection
        if connection.paused:
            return 0
        return min(self.window, connection.window, connection.batch_bytes - connection._sent)

    @property
    def peer(self) -> str:
        return self._connection.peer

    def progress(self) -> tuple[float, int]:
        """Return when the client last took queued data, and how many bytes of it in all.

        With an open window, a stream only waits for its turn, so its connection's time counts.
        """
        return self._connection.moved_at if self.window > 0 else self.moved_at, self._moved_bytes

    def finish(self, trailers: bytes = b"") -> None:
        """End the response, with trailers if there are any."""
        if self.closed or self._trailers is not None:
            return
        self._trailers = trailers
        if not self.queue:
            self.drained()

    def abort(self, code: Error = Error.INTERNAL_ERROR) -> None:
        """Reset the stream, so that the client knows that the response is incomplete."""
        if not self.closed:
            self._connection.reset(self.id, code)

    def leave(self) -> None:
        """Drop the buffers of a stream that was reset or has lost its connection."""
        self.closed = True
        connection = self._connection
        connection._ready.pop(self.id, None)
        for part in self.queue:
            if isinstance(part, memoryview):
                connection.waiting_bytes -= len(part)
            else:
                part.close()
        self.queue.clear()
        self.keep(-self.kept)
        self.on_change()

    def send_next(self) -> None:
        """Send one DATA frame from the queue, or what a producer gives for this batch."""
        connection = self._connection
        first = self.queue[0]
        if not isinstance(first, memoryview):
            self._send_produced(first)
            return
        most = min(self.window, connection.window, FRAME_BYTES)
        if len(first) <= most:
            self.queue.popleft()
        else:
            self.queue[0] = first[most:]
            first = first[:most]
        connection.waiting_bytes -= len(first)
        self._send_frame(first)

    def _send_produced(self, producer: Producer) -> None:
        connection = self._connection
        data = memoryview(producer.read(self.room))
        for start in range(0, len(data), FRAME_BYTES):
            self._send_frame(data[start : start + FRAME_BYTES])
        if producer.is_done:
            self.queue.popleft()
        elif len(data) < FRAME_BYTES:
            # Count the step as a frame, so that the batch ends, and have the next one scheduled.
            connection._sent += FRAME_BYTES
            connection.emit(b"")

    def _send_frame(self, piece: memoryview) -> None:
        connection = self._connection
        size = len(piece)
        self._moved_bytes += size
        self.window -= size
        connection.window -= size
        connection._sent += size
        connection.emit(head(size, DATA, 0, self.id), piece)

    def drained(self) -> None:
        """Handle an empty queue: end a finished response, and notify the writer."""
        if self._trailers is None:
            self.on_change()
            return
        connection = self._connection
        if self._trailers:
            connection.section(self.id, self._trailers, last=True)
        else:
            connection.emit(head(0, DATA, END_STREAM, self.id))
        connection.streams.pop(self.id, None)
        self.closed = True
        if not self.ended:
            # The client need not send the rest (section 8.1).
            connection.emit(rst_stream(self.id, Error.NO_ERROR))
            connection.ignore(self.id)
        self.keep(-self.kept)
        self.on_change()
