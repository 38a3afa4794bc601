"""Simulated clients that speak HTTP/2 to a member's real client listener.

The clients use the `h2` library. The run fails if the server violates the protocol, or reports a
protocol error. Packets are ordered and delayed, and may be split anywhere. A client's calls share
one connection to each incarnation of a member.
"""

import asyncio
import contextlib
import socket
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final
from urllib.parse import unquote

import h2.config
import h2.connection
import h2.events
import h2.exceptions
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from kvstore.api.errors import Code, Status
from kvstore.server.client_port.messages import PREFIX_BYTES, framed
from kvstore.server.client_port.protocols import Http2Protocol
from kvstore.server.http2.frames import GOAWAY, HEAD_BYTES, MAX_STREAM, read_head
from kvstore.testing.simulation.machines.loop import Loop, Violation
from kvstore.testing.simulation.machines.machine import Machine
from kvstore.testing.simulation.machines.rpc import (
    DELAY_S,
    LOST,
    REFUSED,
    SPLIT_PROBABILITY,
    ResponseReader,
)

WINDOWS: Final = (100, 5_000, 65_535, 1 << 20)
"""Initial stream window sizes for flow control. Each connection picks one at random."""
CONNECTION_WINDOW: Final = 1 << 24


class Http2Machine(Machine):
    """A machine whose server also accepts HTTP/2 connections."""

    door: ListeningSocket
    """Replaced at each start."""
    connections: list[Connection]


class Direction:
    """One direction of a connection. Packets keep their order."""

    def __init__(self, loop: Loop, label: str) -> None:
        self._loop = loop
        self._label = label
        self._packets: deque[Callable[[], object]] = deque()
        self._last_arrival = 0.0

    def transmit(self, arrive: Callable[[], object]) -> None:
        """Call `arrive` at the other end after a random delay."""
        loop = self._loop
        self._packets.append(arrive)
        self._last_arrival = max(
            self._last_arrival, loop.now + loop.random.expovariate(1 / DELAY_S)
        )
        loop.after(self._last_arrival - loop.now, self._label, self._deliver_next)

    def _deliver_next(self) -> None:
        self._packets.popleft()()


class ListeningSocket:
    """The listening socket of one incarnation, as `client_port.listener.Listener` uses it."""

    family = socket.AF_INET

    def __init__(self) -> None:
        self.on_client: Callable[[], object] | None = None
        """Set while the member accepts connections (`SimEventLoop.add_reader`)."""
        self._waiting: deque[Socket] = deque()

    def enqueue(self, client: Socket) -> None:
        """Queue a connection for `accept`, or close it if the member is not listening."""
        if self.on_client is None:
            client.close()
        else:
            self._waiting.append(client)
            self.on_client()

    def accept(self) -> tuple[Socket, object]:
        if not self._waiting:
            raise BlockingIOError
        return self._waiting.popleft(), None

    def getsockname(self) -> tuple[str, int]:
        return "member", 2379

    def shutdown(self, how: int) -> None:
        """Do nothing: the listener stops accepting through `remove_reader`."""

    def close(self) -> None:
        """Do nothing: there is no descriptor."""


class Socket(asyncio.Transport):
    """The member's end of a connection."""

    def __init__(self, connection: Connection, node: Http2Machine) -> None:
        super().__init__({"peername": ("client", 0)})
        self._connection = connection
        self._node = node
        self._aio = node.aio
        self._incoming: deque[bytes] = deque()
        self._protocol: Any = None
        self._is_reading = True
        self._closing = False
        self._high_water = 1 << 16
        self._buffered = 0
        self._is_writing_paused = False

    def setblocking(self, flag: bool) -> None:
        """Do nothing: a simulated socket never blocks."""

    def attach(self, protocol: asyncio.BaseProtocol) -> None:
        """Connect a protocol, as `loop.connect_accepted_socket` does."""
        self._protocol = protocol
        protocol.connection_made(self)
        self._aio.call_soon(self.read)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    # From the client.

    def receive(self, data: bytes) -> None:
        """Queue bytes until the member runs. Empty bytes mean EOF."""
        self._incoming.append(data)
        self._aio.deliver(self.read)

    def read(self) -> None:
        while self._incoming and self._is_reading and self._protocol and not self._closing:
            data = self._incoming.popleft()
            if data:
                self._protocol.data_received(data)
            elif not self._protocol.eof_received():
                self.close()

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        if not self._is_reading:
            self._is_reading = True
            self._aio.call_soon(self.read)

    # To the client.

    @property
    def waiting_bytes(self) -> int:
        """Bytes that the member buffers for a slow client."""
        protocol = self._protocol
        held = protocol.connection.waiting_bytes if isinstance(protocol, Http2Protocol) else 0
        return self._buffered + held

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        assert high is not None
        self._high_water = high

    def get_write_buffer_size(self) -> int:
        return self._buffered

    def write(self, data: Any) -> None:
        self._node.handle(len(data))
        self._buffered += len(data)
        if self._buffered > self._high_water and not self._is_writing_paused:
            self._is_writing_paused = True
            self._protocol.pause_writing()
        self._connection.to_client.transmit(partial(self._arrived, bytes(data)))

    def _arrived(self, data: bytes) -> None:
        self._buffered -= len(data)
        if self._is_writing_paused and self._buffered <= self._high_water // 4:
            self._is_writing_paused = False
            self._aio.deliver(self._protocol.resume_writing)
        self._connection.receive(data)

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._connection.to_client.transmit(self._connection.closed)

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        if not self._closing:
            self._closing = True
            self.write_eof()
            if self._protocol is not None:
                self._aio.call_soon(self._protocol.connection_lost, None)

    abort = close


class Connection:
    """A client's connection to one incarnation of a member.

    Attributes:
        over: whether it is closed to new calls.
    """

    def __init__(self, loop: Loop, node: Http2Machine, client: str) -> None:
        self.client = client
        self.over = False
        self.to_client = Direction(loop, f"{node.name}>{client} bytes")
        self.socket: Socket | None = None
        """The member's end, once the connection is established."""
        self._to_member = Direction(loop, f"{client}>{node.name} bytes")
        self._loop = loop
        self._node = node
        self._calls: dict[int, ClientCall] = {}
        self._unparsed = b""
        self._packet = bytearray()
        """The last packet in flight to the member."""
        self._packet_at = 0.0
        """When that packet was sent."""
        # Keep headers as bytes, which saves decoding them.
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding=None))
        self.h2.initiate_connection()
        window = loop.random.choice(WINDOWS)
        self.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: window})
        self.h2.increment_flow_control_window(CONNECTION_WINDOW)

    def begin(self, call: ClientCall, fields: Sequence[tuple[str, str]]) -> int:
        """Open a stream for a call; return its id."""
        stream_id = self.h2.get_next_available_stream_id()
        self._calls[stream_id] = call
        self.h2.send_headers(stream_id, fields)
        return stream_id

    def flush(self) -> None:
        """Send h2's pending bytes. Writes at the same instant share a packet, as with TCP."""
        data = self.h2.data_to_send()
        random = self._loop.random
        cut = random.randrange(len(data)) if data and random.random() < SPLIT_PROBABILITY else 0
        for part, may_coalesce in ((data[:cut], True), (data[cut:], not cut)):
            if may_coalesce and self._packet and self._packet_at == self._loop.now:
                self._packet += part
            elif part:
                self._packet = bytearray(part)
                self._packet_at = self._loop.now
                self._to_member.transmit(partial(self._arrive, self._packet))

    def _arrive(self, packet: bytearray) -> None:
        node = self._node
        data = bytes(packet)
        packet.clear()
        if self.over and self.socket is None:
            return
        if self.socket is None:
            if not node.up or node.door.on_client is None:
                self.over = True
                self.to_client.transmit(self.closed)
                return
            self.socket = Socket(self, node)
            node.aio.deliver(partial(node.door.enqueue, self.socket))
        self.socket.receive(data)

    def forget(self, stream_id: int) -> None:
        if self._calls.pop(stream_id, None) is not None:
            with contextlib.suppress(h2.exceptions.ProtocolError):  # the stream has ended
                self.h2.reset_stream(stream_id, ErrorCodes.CANCEL)
            self.flush()

    def closed(self) -> None:
        """Fail all open calls, because the member has closed the connection or died."""
        self.over = True
        if self in self._node.connections:
            self._node.connections.remove(self)
        calls, self._calls = self._calls, {}
        for call in calls.values():
            call.end(Status(Code.UNAVAILABLE, LOST if self.socket else REFUSED))
        if self.socket is not None:
            self._to_member.transmit(partial(self.socket.receive, b""))

    def died(self) -> None:
        """Reset the connection after a delay, because the member's process has ended."""
        self.over = True
        self._loop.after(DELAY_S, f"{self._node.name} reset", self.closed)

    def receive(self, data: bytes) -> None:
        """Parse the member's bytes. GOAWAY bypasses h2, which would reject later responses."""
        if self not in self._node.connections:
            return
        data = self._unparsed + data
        offset = 0
        while offset + HEAD_BYTES <= len(data):
            length_and_type = read_head(data, offset)[0]
            end = offset + HEAD_BYTES + (length_and_type >> 8)
            if end > len(data):
                break
            if length_and_type & 0xFF == GOAWAY:
                self._on_goaway(data[offset + HEAD_BYTES : end])
            else:
                self._handle(data[offset:end])
            offset = end
        self._unparsed = data[offset:]
        self.flush()

    def _on_goaway(self, payload: bytes) -> None:
        last = int.from_bytes(payload[:4], "big") & MAX_STREAM
        code = payload[4:8]
        if any(code):
            self._loop.fail(Violation(f"{self._node.name} ended a connection: {payload[8:]!r}"))
        self.over = True
        for stream_id in [stream_id for stream_id in self._calls if stream_id > last]:
            self._calls.pop(stream_id).end(Status(Code.UNAVAILABLE, REFUSED))

    def _handle(self, frame: bytes) -> None:
        try:
            events = self.h2.receive_data(frame)
        except h2.exceptions.ProtocolError as error:
            self._loop.fail(Violation(f"{self._node.name} broke a rule of HTTP/2: {error!r}"))
            return
        for event in events:
            call = self._calls.get(getattr(event, "stream_id", None) or 0)
            if isinstance(event, h2.events.DataReceived):
                assert event.stream_id is not None and event.data is not None
                size = event.flow_controlled_length or 0
                self.grant(size)
                if call is not None:
                    call.on_data(event.data, size)
            elif isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
                if call is not None:
                    call.on_headers(dict(event.headers or ()))
            elif isinstance(event, h2.events.StreamReset) and call is not None and event.error_code:
                self._loop.fail(Violation(f"{self._node.name} reset {call}: {event.error_code}"))
            elif isinstance(event, h2.events.WindowUpdated | h2.events.RemoteSettingsChanged):
                for waiting in list(self._calls.values()):
                    waiting.push()

    def grant(self, size: int, stream: int | None = None) -> None:
        """Grant flow-control credit for a stream, or by default for the connection."""
        if size:
            with contextlib.suppress(h2.exceptions.ProtocolError):  # the stream has ended
                self.h2.increment_flow_control_window(size, stream)


class ClientCall(ResponseReader):
    """One call, as its client sees it. See `rpc.Exchange` for the arguments."""

    def __init__(
        self,
        loop: Loop,
        node: Http2Machine,
        path: str,
        client: str,
        *,
        metadata: Mapping[str, str] | None = None,
        timeout_s: float = 0.0,
        on_message: Callable[[bytes], None],
        on_end: Callable[[Status], None],
    ) -> None:
        super().__init__(on_message, on_end)
        usable = (c for c in node.connections if c.client == client and not c.over)
        connection = next(usable, None)
        if connection is None:
            connection = Connection(loop, node, client)
            node.connections.append(connection)
        self._connection = connection
        self._received = b""
        self._has_status = False
        """Whether the member has ended the call, which its client may not have read yet."""
        self._requests: deque[tuple[bytes, bool]] = deque()
        fields = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            (":authority", node.name),
            ("te", "trailers"),
            ("content-type", "application/grpc"),
        ]
        if timeout_s:
            # Go clients send the remaining time, so this header differs in nearly every call.
            left_us = round(timeout_s * 1e6) - connection.h2.get_next_available_stream_id()
            fields.append(("grpc-timeout", f"{left_us}u"))
        fields += (metadata or {}).items()
        self._stream_id = connection.begin(self, fields)

    def send(self, message: bytes, *, last: bool = False) -> None:
        self._requests.append((framed([message]), last))
        self.push()
        self._connection.flush()

    def push(self) -> None:
        """Send as much queued request data as flow control allows."""
        h2 = self._connection.h2
        while self._requests and not (self.ended or self._has_status):
            data, last = self._requests[0]
            capacity = min(
                h2.local_flow_control_window(self._stream_id), h2.max_outbound_frame_size
            )
            if capacity <= 0:
                return
            if len(data) > capacity:
                self._requests[0] = (data[capacity:], last)
                h2.send_data(self._stream_id, data[:capacity])
            else:
                self._requests.popleft()
                h2.send_data(self._stream_id, data, end_stream=last)

    def cancel(self) -> None:
        """Reset the stream. No callback is called afterwards."""
        if not self.ended:
            self.ended = True
            self._connection.forget(self._stream_id)

    def end(self, status: Status) -> None:
        super().end(status)
        self._connection.forget(self._stream_id)

    def on_data(self, data: bytes, size: int) -> None:
        """Handle a DATA frame. `size` is its flow-controlled length."""
        received = self._received + data
        messages = []
        while len(received) >= PREFIX_BYTES:
            end = PREFIX_BYTES + int.from_bytes(received[1:PREFIX_BYTES], "big")
            if len(received) < end:
                break
            messages.append(received[PREFIX_BYTES:end])
            received = received[end:]
        self._received = received
        if messages:
            self.arrived([(messages, None, size)])
        else:
            self._on_consumed(size)  # or a message larger than the window would stall

    def on_headers(self, fields: Mapping[bytes, bytes]) -> None:
        code = fields.get(b"grpc-status")
        if code is not None:
            self._has_status = True
            text = unquote(fields.get(b"grpc-message", b"").decode())
            self.arrived([((), Status(Code(int(code)), text), 0)])

    def _on_consumed(self, size: int) -> None:
        self._connection.grant(size, self._stream_id)
        self._connection.flush()
