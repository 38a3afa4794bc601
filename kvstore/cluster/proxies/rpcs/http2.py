"""Relays an HTTP/2 connection frame by frame.

Stream ids, SETTINGS, PING and GOAWAY pass from end to end. A proxy built on an HTTP/2 library would
answer them itself, and so hide a frozen or stopping member from its clients. Only header
compression and flow control end here, because faults add, drop and hold back messages.
"""

import asyncio
import contextlib
import struct
from typing import Final

from kvstore.cluster.proxies.rpcs.streams import (
    READ_BYTES,
    End,
    Head,
    Part,
    Reset,
    Socket,
    StartCall,
    Stream,
    is_last,
)
from kvstore.server.http2 import frames
from kvstore.server.http2.hpack import BadBlock, Decoder, literal
from kvstore.system.clock import monotonic

_WINDOW: Final = 65_535
"""HTTP/2's initial window. The proxy keeps it, so it bounds what a stream can queue here."""
_CREDIT_BYTES: Final = _WINDOW // 4
_EMPTY_TABLE: Final = b"\x20"
_HEADER_BYTES: Final = 1024 * 1024
_FLUSH_S: Final = 1.0
"""Time for a member's last responses to reach the client after the member has closed."""
_AFTER_DATA_S: Final = 0.5


async def relay(client: Socket, member: Socket, start: StartCall) -> None:
    """Relay until one side closes. The client's preface has been read."""
    await _Relay(client, member, start).run()


class _Side:
    """The connection to the client or to the member."""

    def __init__(self, socket: Socket, *, has_settings: bool) -> None:
        self.reader, self.writer = socket
        self.streams: dict[int, _Stream] = {}
        self.window = self.initial_window = _WINDOW
        self.window_grew = asyncio.Event()
        self.has_settings = has_settings
        """Whether frames may go to this side. A client must get the member's SETTINGS first."""
        self.data_sent_at = 0.0
        self.decoder = Decoder()
        self.block = b""
        self.block_ends_stream = False
        self.table_update = b""
        self.unacked_bytes = 0
        self.output: list[bytes] = []

    def write(self, data: bytes) -> None:
        if not self.output:
            asyncio.get_running_loop().call_soon(self.flush)
        self.output.append(data)

    def flush(self) -> None:
        if self.has_settings and self.output:
            if not self.writer.is_closing():
                self.writer.write(b"".join(self.output))
            self.output.clear()

    def write_headers(self, stream: int, head: Head) -> None:
        block = self.table_update + b"".join(literal(*field) for field in head.fields)
        self.table_update = b""
        kind = frames.HEADERS
        flags = frames.END_STREAM if head.last else 0
        while len(block) > frames.FRAME_BYTES:
            self.write(frames.frame(kind, flags, stream, block[: frames.FRAME_BYTES]))
            kind = frames.CONTINUATION
            flags = 0
            block = block[frames.FRAME_BYTES :]
        self.write(frames.frame(kind, flags | frames.END_HEADERS, stream, block))

    def grow(self, stream: int, size: int) -> None:
        if not stream:
            self.window += size
        elif stream in self.streams:
            self.streams[stream].granted += size
        self.window_grew.set()

    def take_settings(self, payload: bytes) -> dict[int, int]:
        """Apply the settings that the proxy handles itself, and return the rest for forwarding."""
        values = dict(frames.read_settings(payload))
        if values.pop(frames.HEADER_TABLE_SIZE, None) is not None:
            self.table_update = _EMPTY_TABLE
        self.initial_window = values.pop(frames.INITIAL_WINDOW_SIZE, self.initial_window)
        self.window_grew.set()
        return values


class _Stream(Stream):
    def __init__(self, side: _Side, number: int) -> None:
        super().__init__()
        self._side = side
        self._number = number
        self.granted = 0
        """The credit from WINDOW_UPDATE frames, minus the bytes sent."""
        self.has_head = self.received_all = self.sent_all = False
        self._unacked_bytes = 0
        side.streams[number] = self

    def deliver(self, part: Part) -> None:
        self.received_all |= is_last(part)
        self.sent_all |= isinstance(part, Reset)
        self._side.window_grew.set()
        super().deliver(part)

    def _consumed(self, part: Part) -> None:
        if isinstance(part, bytes):
            self.credit(len(part))

    def credit(self, size: int) -> None:
        self._unacked_bytes += size
        if self._unacked_bytes >= _CREDIT_BYTES and not self.received_all:
            self._side.write(frames.window_update(self._number, self._unacked_bytes))
            self._unacked_bytes = 0

    async def send(self, part: Part) -> None:
        side = self._side
        number = self._number
        if self.request is not None:
            self._open()
        if isinstance(part, bytes):
            return await self._send_data(part)
        if isinstance(part, Reset):
            if part.code is not None:
                side.write(frames.frame(frames.RST_STREAM, 0, number, frames.uint32(part.code)))
            self.received_all = True
        elif self.sent_all:
            return None
        elif isinstance(part, Head):
            side.write_headers(number, part)
        elif part.trailers:
            side.write_headers(number, Head(part.trailers, last=True))
        else:
            side.write(frames.frame(frames.DATA, frames.END_STREAM, number))
        self.sent_all |= is_last(part)
        return None

    def _open(self) -> None:
        """Send the request headers of all streams up to this one: ids must open in order."""
        for number, stream in self._side.streams.items():
            if number <= self._number and stream.request is not None:
                self._side.write_headers(number, stream.request)
                stream.sent_all |= stream.request.last
                stream.request = None

    async def _send_data(self, data: bytes) -> None:
        side = self._side
        offset = 0
        while offset < len(data) and not self.sent_all:
            capacity = min(side.window, side.initial_window + self.granted)
            if (size := min(len(data) - offset, frames.FRAME_BYTES, capacity)) <= 0:
                side.window_grew.clear()
                await side.window_grew.wait()
                continue
            side.write(frames.frame(frames.DATA, 0, self._number, data[offset : offset + size]))
            side.window -= size
            self.granted -= size
            side.data_sent_at = monotonic()
            offset += size
            await side.writer.drain()

    def cancel(self) -> None:
        if self.request is None and not (self.sent_all and self.received_all):
            code = frames.Error.NO_ERROR if self.is_server else frames.Error.CANCEL
            self._side.write(frames.rst_stream(self._number, code))
        self.request = None
        self.sent_all = True
        self.received_all = True

    is_server = False
    """Whether the proxy plays the server, which may answer before the request has ended."""


class _Relay:
    def __init__(self, client: Socket, member: Socket, start: StartCall) -> None:
        self._client = _Side(client, has_settings=False)
        self._member = _Side(member, has_settings=True)
        self._start = start
        self._calls: dict[int, asyncio.Task[None]] = {}
        self._last_stream_id = 0
        self._member.write(frames.PREFACE)

    async def run(self) -> None:
        client = asyncio.create_task(self._read(self._client, self._member))
        member = asyncio.create_task(self._read(self._member, self._client))
        try:
            await asyncio.wait((client, member), return_when=asyncio.FIRST_COMPLETED)
            for stream in self._member.streams.values():
                stream.deliver(Reset())
            if self._calls and not client.done():
                await asyncio.wait(self._calls.values(), timeout=_FLUSH_S)
        finally:
            tasks = [client, member, *self._calls.values()]
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            self._client.flush()
            self._member.flush()

    async def _read(self, side: _Side, other: _Side) -> None:
        buffer = bytearray()
        with contextlib.suppress(OSError, BadBlock, struct.error, IndexError):
            while data := await side.reader.read(READ_BYTES):
                buffer += data
                while len(buffer) >= frames.HEAD_BYTES:
                    length_and_type, flags, stream = frames.read_head(buffer)
                    if len(buffer) < (end := frames.HEAD_BYTES + (length_and_type >> 8)):
                        break
                    payload = bytes(buffer[frames.HEAD_BYTES : end])
                    del buffer[:end]
                    self._frame(side, other, length_and_type & 0xFF, flags, stream, payload)

    def _frame(
        self, side: _Side, other: _Side, kind: int, flags: int, number: int, payload: bytes
    ) -> None:
        if kind == frames.DATA:
            self._data(side, flags, number, payload)
        elif kind in (frames.HEADERS, frames.CONTINUATION):
            self._headers(side, kind, flags, number, payload)
        elif kind == frames.WINDOW_UPDATE:
            side.grow(number, frames.read_uint32(payload)[0])
        elif kind == frames.RST_STREAM:
            if number in side.streams:
                side.streams[number].deliver(Reset(frames.read_uint32(payload)[0]))
                if side is self._client:
                    self._calls[number].cancel()
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            settings = frames.settings(side.take_settings(payload))
            if other.has_settings:
                other.write(settings)
            else:
                other.output.insert(0, settings)
                other.has_settings = True
                other.flush()
        elif kind == frames.PING and not flags and side is self._client and self._caused_ping():
            side.write(frames.frame(frames.PING, frames.ACK, 0, payload))
        elif not number:
            other.write(frames.frame(kind, flags, 0, payload))

    def _caused_ping(self) -> bool:
        """Return whether the proxy provoked a client's PING, which the member would reject.

        gRPC servers allow pings only after their own data, or now and then during a call.
        """
        answered = [stream.received_all for stream in self._member.streams.values()]
        after_data = monotonic() - self._client.data_sent_at < _AFTER_DATA_S
        return after_data or (bool(answered) and all(answered))

    def _data(self, side: _Side, flags: int, number: int, payload: bytes) -> None:
        side.unacked_bytes += len(payload)
        if side.unacked_bytes >= _CREDIT_BYTES:
            side.write(frames.window_update(0, side.unacked_bytes))
            side.unacked_bytes = 0
        if (stream := side.streams.get(number)) is not None:
            data = _unpadded(flags, payload)
            stream.credit(len(payload) - len(data))
            if data:
                stream.deliver(data)
            if flags & frames.END_STREAM:
                stream.deliver(End())

    def _headers(self, side: _Side, kind: int, flags: int, number: int, payload: bytes) -> None:
        if kind == frames.HEADERS:
            payload = _unpadded(flags, payload)[5 if flags & frames.WITH_PRIORITY else 0 :]
            side.block = b""
            side.block_ends_stream = bool(flags & frames.END_STREAM)
        side.block += payload
        if len(side.block) > _HEADER_BYTES:
            raise BadBlock("a header block is too large")
        if not flags & frames.END_HEADERS:
            return
        head = Head(side.decoder.decode(side.block), side.block_ends_stream)
        if (stream := side.streams.get(number)) is not None:
            stream.deliver(End(head.fields) if stream.has_head else head)
            stream.has_head |= not head.get(b":status").startswith(b"1")
        elif side is self._client and number > self._last_stream_id:
            self._last_stream_id = number
            self._call(number, head)

    def _call(self, number: int, head: Head) -> None:
        client = _Stream(self._client, number)
        member = _Stream(self._member, number)
        client.is_server = client.has_head = True
        if head.last:
            client.deliver(End())

        def forget(_: object) -> None:
            member.cancel()
            if client.sent_all:  # otherwise the whole connection is ending
                client.cancel()
            del self._calls[number], self._client.streams[number], self._member.streams[number]
            call.close()  # in case the task was cancelled before it started

        call = self._start(head, client, member)
        self._calls[number] = asyncio.create_task(call)
        self._calls[number].add_done_callback(forget)


def _unpadded(flags: int, payload: bytes) -> bytes:
    return payload[1 : len(payload) - payload[0]] if flags & frames.PADDED else payload
