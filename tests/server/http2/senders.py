"""Clients that upload at a chosen pace, in virtual time. The library `h2` keeps their windows."""

import math
from dataclasses import dataclass, field

import h2.connection
import h2.events

from kvstore.server.client_port.connection import GrpcConnection
from kvstore.server.client_port.messages import PREFIX_BYTES, framed, read_prefix
from kvstore.server.http2 import upload_memory
from kvstore.server.http2.frames import FRAME_BYTES
from kvstore.server.http2.head import HeadCache
from kvstore.server.http2.upload_memory import POLL_S, UploadMemory

FIELDS = [(":method", "POST"), (":scheme", "http"), (":path", "/"), (":authority", "a")]
SIZE = 300_000
BUDGETS = {
    "STEP_BYTES": 8 * SIZE,
    "LANE_BYTES": 3 * SIZE,
    "BACKLOG_BYTES": 4 * SIZE,
    "CROWDED_BYTES": 8 * SIZE,
}
MOST = 30 * SIZE
ENDINGS = ("with the last bytes", "empty frame", "trailers")
"""Ways to end a stream. The last two wait for an open window, as nghttp2 and Rust's h2 do."""


def shrink_budgets(monkeypatch):
    for name, size in BUDGETS.items():
        monkeypatch.setattr(upload_memory, name, size)


def _unary(head):
    head.streamed = False
    head.expected = lambda begin: PREFIX_BYTES + read_prefix(begin)[1] if len(begin) > 4 else 0


@dataclass
class Sender:
    """One upload. It sends `rate` bytes a second, and stops for good after `pause_at` bytes."""

    body: bytes
    began_at: float
    rate: float = math.inf
    pause_at: float = math.inf
    ending: str = ENDINGS[0]
    sent: int = 0
    outcome: str = ""
    window_ends: set[int] = field(default_factory=set)
    """The offsets in the body at which its window has ended at some time."""

    def due(self, now):
        paced = self.rate * (now - self.began_at + POLL_S)
        return int(min(len(self.body), self.pause_at, paced)) - self.sent


class Port:
    """The memory that connections share, and the clock."""

    def __init__(self):
        self.now = 0.0
        self.links = []
        self._timers = []
        self.memory = UploadMemory(MOST, lambda _, call: self._timers.append(call), lambda: 0)

    def link(self, rate=math.inf):
        self.links.append(Link(self, rate))
        return self.links[-1]

    def carry(self):
        """Exchange frames until no client can send more, without any time passing."""
        while sum(link.carry() for link in self.links if not link.frozen):
            assert self.memory.held <= MOST

    def run(self, seconds, until=()):
        """Let time pass, but no longer than it takes for some senders to have their outcome."""
        end = self.now + seconds
        self.carry()
        while self.now < end and not (until and all(sender.outcome for sender in until)):
            self.now += POLL_S
            timers, self._timers = self._timers, []
            for timer in timers:
                timer()
            self.carry()


class Link:
    """A connection of `rate` bytes a second. It sends one frame of each request in turn."""

    def __init__(self, port, rate):
        self.server = GrpcConnection(HeadCache(_unary), upload_memory=port.memory)
        self.client = h2.connection.H2Connection()
        self.client.initiate_connection()
        self.frozen = False
        self.sections = []
        self._port, self._rate, self._free_at = port, rate, 0.0
        self._senders = {}
        self._unsent = {}
        self.carry()

    def upload(self, count=1, size=SIZE, fields=(), **pace):
        senders = [Sender(framed([bytes(size)]), self._port.now, **pace) for _ in range(count)]
        for sender in senders:
            number = self.client.get_next_available_stream_id()
            self.client.send_headers(number, [*FIELDS, *fields])
            self._senders[number] = self._unsent[number] = sender
        return senders

    def cancel_all(self):
        for number in self._senders:
            self.client.reset_stream(number)
        self._senders.clear()
        self._unsent.clear()

    def carry(self, *, padding=None):
        """Exchange one round of frames. Return whether there were any."""
        now = self._port.now
        for number, sender in list(self._unsent.items()):
            if sender.sent == len(sender.body):
                self._send_end(number, sender)
            elif self._free_at <= now and (due := sender.due(now)):
                self._send(number, sender, due, padding)
        sent = data = self.client.data_to_send()
        while data:
            data = data[self.server.receive(data, now, len(data)) :]
        for number, (section, body) in self.server.take_requests().items():
            self.sections.append(section)
            self._end(number, "served" if body == self._senders[number].body else "damaged")
        response = self.server.take()
        for event in self.client.receive_data(response) if response else ():
            if isinstance(event, h2.events.StreamReset):
                self._end(event.stream_id, event.error_code.name)
            elif isinstance(event, h2.events.ResponseReceived):
                self._end(event.stream_id, dict(event.headers)[b"grpc-message"].decode())
        return bool(sent or response)

    def _send(self, number, sender, due, padding):
        window = self.client.local_flow_control_window(number)
        sender.window_ends.add(sender.sent + window)
        capacity = min(window, FRAME_BYTES)
        size = min(due, capacity - (0 if padding is None else padding + 1))
        if size <= 0:
            return
        piece = sender.body[sender.sent : sender.sent + size]
        sender.sent += size
        last = sender.sent == len(sender.body) and sender.ending == ENDINGS[0]
        self.client.send_data(number, piece, last, padding)
        self._free_at = max(self._free_at, self._port.now - POLL_S) + size / self._rate
        del self._unsent[number]
        if not last:
            self._unsent[number] = sender

    def _send_end(self, number, sender):
        if self.client.local_flow_control_window(number) <= 0:
            return
        del self._unsent[number]
        if sender.ending == "trailers":
            self.client.send_headers(number, [("x-checksum", "0")], end_stream=True)
        else:
            self.client.end_stream(number)

    def _end(self, number, outcome):
        self._unsent.pop(number, None)
        if number in self._senders:
            self._senders.pop(number).outcome = outcome


def outcomes(senders):
    return {sender.outcome for sender in senders}
