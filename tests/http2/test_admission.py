"""Long requests wait for memory through their windows, with the library `h2` as their client."""

from __future__ import annotations

from collections.abc import Callable

import h2.connection
import h2.events
import pytest

from kvstore.front.connection import GrpcConnection
from kvstore.front.messages import PREFIX_BYTES, framed, read_prefix
from kvstore.http2 import unfinished
from kvstore.http2.frames import FRAME_BYTES
from kvstore.http2.head import Head, Heads
from kvstore.http2.sending import NARROW_WINDOW, STREAM_WINDOW
from kvstore.http2.unfinished import STALL_LOOKS, Unfinished

FIELDS = [(":method", "POST"), (":scheme", "http"), (":path", "/"), (":authority", "a")]
SIZE = 300_000
BODY = framed([bytes(SIZE)])


@pytest.fixture(autouse=True)
def _small_budgets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unfinished, "ADMITTED_BYTES", 4 * SIZE)
    monkeypatch.setattr(unfinished, "ADMITTED_BYTES_OF_A_CONNECTION", 2 * SIZE)
    monkeypatch.setattr(unfinished, "CROWDED_BYTES", 8 * SIZE)


def unary(head: Head) -> None:
    head.streamed = False
    head.expected = lambda begin: PREFIX_BYTES + read_prefix(begin)[1]


class Port:
    """The memory that connections share, and the timer that it asks for."""

    def __init__(self) -> None:
        self._timers: list[Callable[[], None]] = []
        self.memory = Unfinished(20 * SIZE, lambda _, call: self._timers.append(call))

    def run(self, *links: Link, looks: int = 1) -> None:
        """Let time pass, and carry bytes until no client can send more."""
        for _ in range(looks):
            timers, self._timers = self._timers, []
            for timer in timers:
                timer()
            while sum(link.carry() for link in links):
                pass


class Link:
    """A connection whose client sends one frame of each request in turn, as Go's does."""

    def __init__(self, port: Port) -> None:
        self.server = GrpcConnection(Heads(unary), unfinished=port.memory)
        self.client = h2.connection.H2Connection()
        self.client.initiate_connection()
        self.unsent: dict[int, bytes] = {}
        self.served: list[object] = []
        self.resets = 0
        self.carry()

    def ask(self, count: int, body: bytes = BODY) -> None:
        for _ in range(count):
            number = self.client.get_next_available_stream_id()
            self.client.send_headers(number, FIELDS)
            self.unsent[number] = body

    def carry(self, *, padding: int | None = None) -> bool:
        """Exchange one round of frames. Return whether there were any."""
        overhead = 0 if padding is None else padding + 1
        for number, rest in list(self.unsent.items()):
            room = min(self.client.local_flow_control_window(number), FRAME_BYTES) - overhead
            if room > 0:
                self.client.send_data(number, rest[:room], len(rest) <= room, padding)
                self.unsent[number] = rest[room:]
                if len(rest) <= room:
                    del self.unsent[number]
        sent = data = self.client.data_to_send()
        while data:
            data = data[self.server.receive(data, 0.0, len(data)) :]
        self.served += [body for _, body in self.server.take_requests().values()]
        answer = self.server.take()
        for event in self.client.receive_data(answer):
            if isinstance(event, h2.events.StreamReset):
                self.resets += 1
                self.unsent.pop(event.stream_id, None)
        return bool(sent or answer)


@pytest.mark.parametrize(("connections", "each"), [(1, 100), (4, 25), (50, 1)])
def test_a_bulk_load_of_more_than_the_budget_arrives_whole(connections: int, each: int) -> None:
    port = Port()
    links = [Link(port) for _ in range(connections)]
    for link in links:
        link.ask(each)
    port.run(*links)
    assert [link.served for link in links] == [[BODY] * each] * connections
    assert (port.memory.refused, port.memory.held) == (0, 0)


@pytest.mark.parametrize("size", [NARROW_WINDOW, 10_000, SIZE])
def test_a_backlog_holds_back_all_but_small_requests(size: int) -> None:
    port = Port()
    port.memory.backlog = lambda: 9 * SIZE
    link, body, small = Link(port), framed([bytes(size)]), framed([b"small"])
    link.ask(1, framed([bytes(2000)]))
    port.run(link)
    link.served.clear()
    link.ask(3, body)
    link.ask(1, small)
    port.run(link, looks=3 * STALL_LOOKS)
    assert link.served == [small]
    port.memory.backlog = lambda: 0
    port.run(link)
    assert link.served == [small, body, body, body]
    link.server.adjust_first_window()
    port.run(link)
    assert link.client.remote_settings.initial_window_size == STREAM_WINDOW


def test_connections_take_turns() -> None:
    port = Port()
    busy, modest = [Link(port) for _ in range(3)], Link(port)
    for link in busy:
        link.ask(10)
        link.carry()
    modest.ask(1)
    while not modest.served:
        assert sum(link.carry() for link in (*busy, modest))
    assert sum(len(link.served) for link in busy) < 15


def test_clients_that_stop_in_the_middle_hold_up_others_only_briefly() -> None:
    port = Port()
    frozen, other = [Link(port) for _ in range(3)], Link(port)
    for link in frozen:
        link.ask(5)
        link.carry()
    other.ask(10)
    port.run(other)
    assert not other.served
    port.run(other, looks=2 * STALL_LOOKS)
    assert other.served == [BODY] * 10
    port.run(*frozen)
    assert [link.served for link in frozen] == [[BODY] * 5] * 3


def test_stalled_connections_wait_behind_all_others() -> None:
    port = Port()
    frozen, other = [Link(port) for _ in range(16)], Link(port)
    for link in frozen:
        link.ask(1)
        link.carry()
    for link in frozen:
        link.ask(1)
        link.carry()
    port.run(looks=8 * STALL_LOOKS)
    other.ask(1)
    port.run(other, looks=2 * STALL_LOOKS + 1)
    assert other.served == [BODY]


def test_cancelled_requests_and_lost_connections_give_their_room_back() -> None:
    port = Port()
    cancelling, lost, other = Link(port), Link(port), Link(port)
    for link in (cancelling, lost, other):
        link.ask(4)
        link.carry()
    for number in list(cancelling.unsent):
        cancelling.client.reset_stream(number)
        del cancelling.unsent[number]
    lost.server.lost()
    port.run(cancelling, other)
    assert (other.served, port.memory.held) == ([BODY] * 4, 0)


def test_padding_does_not_use_up_the_window_of_a_request() -> None:
    link = Link(Port())
    body = framed([bytes(20 * SIZE - 100_000)])
    link.ask(1, body)
    while link.carry(padding=255):
        pass
    assert link.served == [body]


def test_a_client_that_ignores_narrow_windows_is_refused_at_the_budget() -> None:
    port = Port()
    link = Link(port)
    link.client.remote_settings.acknowledge = dict  # type: ignore[method-assign]
    port.memory.backlog = lambda: 9 * SIZE
    link.ask(100)
    port.run(link)
    assert link.resets == port.memory.refused > 0
    assert port.memory.held <= port.memory.most
