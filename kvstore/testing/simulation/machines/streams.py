"""Simulated TCP between members, on which the server's real `PeerTransport` runs.

A connection keeps its bytes in order, but may split them anywhere. Over a cut link, bytes are
retransmitted with backoff until the link heals or the connection times out. After a timeout or a
crash, the receiver has only a prefix of the bytes, and may notice the end late. So data from an old
connection can arrive while a new connection is in use.
"""

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, cast

from kvstore.server.peer.dial import NobodyListens
from kvstore.server.peer.streams import Connection, Incoming
from kvstore.server.peer.transport import MAX_BUFFERED_BYTES
from kvstore.server.sockets import PEER_TIMEOUT_S
from kvstore.server.storage.errors import CodecError
from kvstore.testing.simulation.machines.loop import Loop, Violation
from kvstore.testing.simulation.machines.machine import Machine
from kvstore.testing.simulation.machines.network import Network
from kvstore.testing.simulation.machines.random_config import RandomConfig

RETRANSMIT_S: Final = 0.2
"""The initial retransmission timeout. It doubles with each attempt."""
SHORT_READ_PROBABILITY: Final = 0.1
"""Probability that a read returns only part of the bytes that have arrived."""
CALLS_BYTES: Final = 50_000
"""Allowance above the buffer limit for calls, responses, heartbeats and votes. These are sent even
if the buffer is full, and pile up until the connection times out."""
MAX_MOVE_S: Final = 3.0
"""Longest time from the first dial of a member's new URL until the member listens there."""
_SOCKET: Final = SimpleNamespace(family=socket.AF_UNIX)
"""A fake socket. It claims to be a Unix socket, so that the transport sets no TCP options."""


class End(asyncio.Transport):
    """One end of a connection. Deliveries are events of the receiver's process, so a paused
    receiver reads nothing until it resumes. Half-closing is not simulated: it ends in a reset."""

    other: End

    def __init__(
        self, streams: Streams, node: Machine, peer: Machine, protocol: asyncio.Protocol | None
    ):
        """Args: protocol: None until its member knows of the connection."""
        super().__init__()
        self.node = node
        self.protocol = protocol
        self.lost = False
        """Whether `connection_lost` was called, or the process has died."""
        self._closing = False
        """If set, writes and incoming bytes are discarded."""
        self._streams = streams
        self._loop = node.loop
        self._network = node.network
        self._aio = node.aio
        self._peer = peer
        self._label = f"{node.name}~{peer.name}"
        self._sent: deque[tuple[float, bytes]] = deque()
        """The chunks in flight, each with its arrival time."""
        self._largest_write = 0
        self.waiting = 0
        """Bytes in `_sent`."""
        self._last_arrival = 0.0
        self._close_pending = False
        """Whether the close (or `_error`) must still be delivered, after the last byte."""
        self._error: Exception | None = None
        self._is_scheduled = False
        self._reading = True
        self._unacknowledged_since: float | None = None
        self._retransmit_s = RETRANSMIT_S

    # The asyncio.Transport interface.

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return _SOCKET if name == "socket" else default

    def get_write_buffer_size(self) -> int:
        """Return the buffered bytes, scaled from the run's small buffer to the server's limit."""
        return self.waiting * MAX_BUFFERED_BYTES // self._streams.around.buffer_bytes

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing: members poll the buffer's size instead of using `pause_writing`."""

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self.protocol = cast(asyncio.Protocol, protocol)

    def get_protocol(self) -> asyncio.BaseProtocol:
        return cast(asyncio.BaseProtocol, self.protocol)

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True
        self.other.schedule_delivery()

    def is_closing(self) -> bool:
        return self._closing

    def write(self, data: bytes) -> None:  # type: ignore[override]
        if self._closing or not data:
            return
        config = self._streams.around
        now = self._loop.now
        self._largest_write = max(self._largest_write, len(data))
        # After a leader change, pending proposals are forwarded at once, even into a full buffer.
        burst_bytes = config.burst * (config.value_bytes + 100)
        if self.waiting > config.buffer_bytes + burst_bytes + 2 * self._largest_write + CALLS_BYTES:
            raise Violation(f"{self.waiting} bytes wait on a connection: {self._label}")
        arrival = now + self._streams.latency(self.node.id, self._peer.id)
        self._last_arrival = max(self._last_arrival, arrival) + len(data) / config.bytes_per_s
        self._sent.append((self._last_arrival, bytes(data)))
        self.waiting += len(data)
        self.schedule_delivery()

    def close(self) -> None:
        self._finish(None)

    def abort(self) -> None:
        self.break_off(0.0)

    # Delivery and failures.

    def break_off(self, notice_delay_s: float) -> None:
        """Reset the connection, so that only a prefix of the bytes in flight arrives. The peer
        notices the reset after at least `notice_delay_s`."""
        if self._closing:
            return
        random = self._loop.random
        sent = self._sent
        for _ in range(random.randint(0, len(sent))):
            sent.pop()
        if sent and random.random() < 0.5:  # the prefix may end inside a frame
            at, data = sent.pop()
            sent.append((at, data[: random.randint(1, len(data))]))
        self.waiting = sum(len(data) for _, data in sent)
        self._last_arrival = max(self._last_arrival, self._loop.now) + notice_delay_s
        self._finish(ConnectionResetError("reset by peer"))

    def _finish(self, error: Exception | None) -> None:
        if not self._closing:
            self._closing = self._close_pending = True
            self._error = error
            self.schedule_delivery()
            self._aio.call_soon(self.lose, None)

    def lose(self, error: Exception | None) -> None:
        """Tell the protocol that the connection has ended."""
        if not self.lost:
            self.lost = self._closing = True
            if self.protocol is not None:
                self.protocol.connection_lost(error)

    def schedule_delivery(self) -> None:
        """Schedule the next delivery, if data or a close is pending and the peer is reading."""
        if self._is_scheduled or self.other.lost or not self.other._reading:
            return
        if self._sent:
            at = self._sent[0][0]
        elif self._close_pending:
            at = self._last_arrival
        else:
            return
        self._schedule(at - self._loop.now)

    def _schedule(self, delay_s: float) -> None:
        self._is_scheduled = True
        self._loop.after(max(delay_s, 0.0), self._label, self._arrive, self._peer.process)

    def _arrive(self) -> None:
        """Deliver what is due, unless the link is cut."""
        self._is_scheduled = False
        if self.other.lost:
            return
        link_is_up = self._network.passes(self.node.id, self._peer.id)
        if link_is_up and self._network.passes(self._peer.id, self.node.id):
            self._unacknowledged_since = None
            self._retransmit_s = RETRANSMIT_S
        elif self._time_out_if_due():
            return
        if not link_is_up:
            self._schedule(self._retransmit_s)
            self._retransmit_s *= 2
            return
        data = self._take_due()
        if data:
            self.other._aio.deliver(partial(self.other.read, data))
        elif not self._sent and self._close_pending:
            self._close_pending = False
            self.other._aio.deliver(partial(self.other.on_peer_closed, self._error))
        self.schedule_delivery()

    def _time_out_if_due(self) -> bool:
        """End both sides if nothing was acknowledged for too long; return whether they ended."""
        now = self._loop.now
        if self._unacknowledged_since is None:
            self._unacknowledged_since = now
        if now - self._unacknowledged_since < PEER_TIMEOUT_S:
            return False
        self._sent.clear()
        for end in (self, self.other):  # the peer times out through TCP keepalive
            end._aio.deliver(partial(end.lose, TimeoutError("nothing was acknowledged")))
        return True

    def _take_due(self) -> bytes:
        sent = self._sent
        loop = self._loop
        parts = []
        while sent and sent[0][0] <= loop.now:
            parts.append(sent.popleft()[1])
        data = b"".join(parts)
        if len(data) > 1 and loop.random.random() < SHORT_READ_PROBABILITY:
            at = loop.random.randint(1, len(data) - 1)
            sent.appendleft((loop.now, data[at:]))
            data = data[:at]
        self.waiting -= len(data)
        return data

    def read(self, data: bytes) -> None:
        if not self._closing and self.protocol is not None:
            self.protocol.data_received(data)

    def on_peer_closed(self, error: Exception | None) -> None:
        """Handle the peer's close, or with `error`, its reset."""
        if error is not None:
            self.lose(error)
        elif not self._closing and (self.protocol is None or not self.protocol.eof_received()):
            self.close()


class Streams:
    """All connections between members."""

    def __init__(self, network: Network, loop: Loop, around: RandomConfig) -> None:
        self.around = around
        self._network = network
        self._loop = loop
        self._listens_from: dict[str, float] = {}
        """For each new peer URL, the time from which its member listens there."""
        self._ends: list[End] = []

    def latency(self, from_: int, to: int) -> float:
        """Return a random one-way latency between two members, in seconds."""
        random = self._loop.random
        network = self._network
        lost = random.random() < network.drop
        return (
            network.distance(from_, to)
            + random.expovariate(1 / network.delay_s)
            + (RETRANSMIT_S if lost else 0.0)
        )

    async def connect[P: asyncio.Protocol](
        self, node: Machine, peer: int, url: str, factory: Callable[[], P]
    ) -> tuple[asyncio.Transport, P]:
        """Dial a member. Raises NobodyListens if its process has ended or does not listen at this
        URL yet; waits for ever where a link is cut."""
        dial_result: asyncio.Future[End] = node.aio.create_future()
        self._send_if_connected(
            node.id, peer, f"{node.name} dials", lambda: self._arrive(node, peer, url, dial_result)
        )
        end = await dial_result
        if end.lost:
            raise ConnectionResetError("lost at once")
        end.protocol = protocol = factory()
        _expect_whole_frames(node, protocol)
        protocol.connection_made(end)
        return end, protocol

    def _send_if_connected(self, from_: int, to: int, label: str, work: Callable[[], None]) -> None:
        if self._network.passes(from_, to):
            self._loop.after(self.latency(from_, to), label, work)

    def _listens(self, node: Machine, url: str) -> bool:
        """Whether a member listens at a URL. At a new URL, it does so only after a delay."""
        if not node.up or url == f"http://{node.name}":
            return node.up
        if url not in self._listens_from:
            self._listens_from[url] = self._loop.now + self._loop.random.uniform(0.0, MAX_MOVE_S)
        return self._loop.now >= self._listens_from[url]

    def _arrive(self, node: Machine, peer: int, url: str, dial_result: asyncio.Future[End]) -> None:
        """Accept or refuse a connection, as the kernel does even while the process is paused."""
        receiver = cast(Machine, self._network.endpoints[peer])
        end: End | None = None
        if self._listens(receiver, url):
            protocol = Incoming(receiver.parts.transport)
            _expect_whole_frames(receiver, protocol)
            end = self.join(node, None, receiver, protocol)
            receiver.aio.deliver(partial(protocol.connection_made, end.other))

        def finish_dial() -> None:
            if dial_result.done():  # the dialer has given up
                if end is not None:
                    end.abort()
            elif end is None:
                dial_result.set_exception(NobodyListens("nobody listens"))
            elif end.lost:
                dial_result.set_exception(ConnectionResetError("lost at once"))
            else:
                dial_result.set_result(end)

        aio = node.aio
        self._send_if_connected(
            peer, node.id, f"{node.name} has dialed", lambda: aio.deliver(finish_dial)
        )

    def join(
        self, node: Machine, ours: asyncio.Protocol | None, peer: Machine, theirs: asyncio.Protocol
    ) -> End:
        """Connect two running members; return the end of the first one.

        Args:
            ours: None if it is set later, when the member knows that it is connected.
        """
        end = End(self, node, peer, ours)
        other = End(self, peer, node, theirs)
        end.other = other
        other.other = end
        self._ends = [end for end in self._ends if not end.lost]
        self._ends += [end, other]
        return end

    def sever(self) -> None:
        """Break about half of the connections, as a proxy that restarts does. Both processes keep
        running, and one may notice the break late."""
        random = self._loop.random
        for end in [end for end in self._ends if not end.lost and random.random() < 0.25]:
            notice_delay_s = random.choice((0.0, random.uniform(0.0, PEER_TIMEOUT_S)))
            end.node.aio.deliver(partial(end.break_off, notice_delay_s))

    def waiting_bytes(self, node: Machine) -> int:
        """Return the total size of a member's send buffers."""
        return sum(end.waiting for end in self._ends if end.node is node)

    def died(self, node: Machine) -> None:
        """Reset a dead process's connections. Peers notice at once, or late (a power cut)."""
        random = self._loop.random
        for end in [end for end in self._ends if end.node is node and not end.lost]:
            end.break_off(random.choice((0.0, random.uniform(0.0, PEER_TIMEOUT_S))))
            end.lost = True
        self._ends = [end for end in self._ends if not end.lost]


def _expect_whole_frames(node: Machine, protocol: asyncio.Protocol) -> None:
    """End the run if a member cannot read a frame: no connection damages bytes. The member would
    only dial again and repeat what was lost, which hides a bug in writing or reading frames."""
    if not isinstance(protocol, Connection):
        return
    give_up = protocol.give_up

    def checked(problem: object) -> None:
        if isinstance(problem, CodecError):
            node.loop.fail(Violation(f"{node.name} cannot read a member's frame: {problem}"))
        give_up(problem)

    protocol.give_up = checked  # type: ignore[method-assign]
