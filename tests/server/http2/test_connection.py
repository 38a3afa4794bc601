"""The connection without I/O, with the library `h2` as its client."""

from random import Random
from typing import Any

import h2.config
import h2.connection
import h2.events
import hpack
import pytest
from h2.settings import SettingCodes
from hypothesis import given
from hypothesis import strategies as st

from kvstore.api.errors import Code, Status
from kvstore.server.client_port.connection import GrpcConnection
from kvstore.server.client_port.messages import framed
from kvstore.server.http2 import frames, rate_limit, sending
from kvstore.server.http2.connection import MAX_IGNORED_STREAMS, SHARE_BYTES
from kvstore.server.http2.frames import DATA, END_STREAM, Error, frame
from kvstore.server.http2.head import HeadCache
from kvstore.server.http2.upload_memory import without_services
from tests.server.http2.echo import PIECEWISE, WHOLE, Echo, fields, greeted, whole


class Client:
    """`h2`, which checks every frame that the server sends."""

    def __init__(self) -> None:
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding=None))
        self.h2.initiate_connection()
        self.received: dict[int, bytes] = {}
        self.ended: set[int] = set()
        self.unread: dict[int, int] = {}
        self.unsettled = 1
        """Settings without acknowledgement. `h2` takes any of them for that of the last ones."""

    def change(self, **settings: int) -> None:
        """Send new settings, unless older ones are on their way."""
        if not self.unsettled:
            self.unsettled = 1
            self.h2.update_settings({getattr(SettingCodes, n): v for n, v in settings.items()})

    def take(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            if isinstance(event, h2.events.DataReceived):
                number = event.stream_id
                self.received[number] = self.received.get(number, b"") + event.data
                size = event.flow_controlled_length
                self.unread[number] = self.unread.get(number, 0) + size
            elif isinstance(event, h2.events.SettingsAcknowledged):
                self.unsettled = 0
            elif isinstance(event, h2.events.StreamEnded):
                self.ended.add(event.stream_id)

    def read(self, number: int) -> None:
        """Let the server send on."""
        size = self.unread.pop(number, 0)
        if size:
            self.h2.acknowledge_received_data(size, number)


def exchange(client: Client, server: Echo, cut: Any) -> None:
    """Carry bytes both ways, cut anywhere, until nothing is left to say."""
    while True:
        data = client.h2.data_to_send()
        while data:
            size = cut(len(data))
            server.receive(data[:size])
            data = data[size:]
        moved = server.work()
        server.connection.push()
        response = server.connection.take()
        client.take(response)
        if not (response or moved or client.h2._data_to_send):
            return


@given(data=st.data())
def test_every_legal_exchange_is_understood_alike(data: st.DataObject) -> None:
    """Requests of any size on many streams, in any order, with windows that open when the client
    likes, resets and new settings in between."""
    client, server = Client(), Echo()
    answers: dict[int, bytes] = {}
    open_streams: dict[int, bytes] = {}
    gone: set[int] = set()
    cuts = data.draw(st.sampled_from([lambda size: size, lambda size: 1 + size // 3]))
    actions = ["open", "open", "send", "send", "send", "read", "reset", "settings", "ping", "carry"]
    for action in data.draw(st.lists(st.sampled_from(actions), max_size=40)):
        number = data.draw(st.sampled_from(sorted(open_streams))) if open_streams else 0
        if action == "open":
            number = client.h2.get_next_available_stream_id()
            path = data.draw(st.sampled_from([WHOLE, PIECEWISE]))
            new = ("x-new", str(data.draw(st.integers(0, 3))))
            client.h2.send_headers(number, fields(path, new))
            size = data.draw(st.sampled_from([0, 5, 100, 16_384, 70_000]))
            body = open_streams[number] = bytes([number % 251]) * size
            answers[number] = framed([body]) if path == WHOLE else body
        elif action == "send" and number:
            left = open_streams[number]
            capacity = min(client.h2.local_flow_control_window(number), 16_000)
            part = left[: min(capacity, data.draw(st.sampled_from([1, 1000, 16_000])))]
            open_streams[number] = left[len(part) :]
            ended = not open_streams[number]
            padding = data.draw(st.sampled_from([None, 0, 9]))
            if len(part) + 10 <= capacity or not part:
                client.h2.send_data(number, part, end_stream=ended, pad_length=padding)
                if ended:
                    del open_streams[number]
            else:
                open_streams[number] = left
        elif action == "reset" and number:
            client.h2.reset_stream(number)
            del open_streams[number]
            gone.add(number)
        elif action == "read":
            for reader in list(client.unread):
                if reader not in client.ended and reader not in gone:
                    client.read(reader)
        elif action == "settings":
            window = data.draw(st.sampled_from([0, 10, 65_535, 1 << 20]))
            table = data.draw(st.sampled_from([0, 4096]))
            client.change(INITIAL_WINDOW_SIZE=window, HEADER_TABLE_SIZE=table)
        elif action == "ping":
            client.h2.ping(b"8 bytes.")
        else:
            exchange(client, server, cuts)
    exchange(client, server, cuts)
    client.change(INITIAL_WINDOW_SIZE=1 << 20)
    for number, left in open_streams.items():
        while left:
            part = left[:10_000]
            if client.h2.local_flow_control_window(number) < len(part):
                exchange(client, server, cuts)
            client.h2.send_data(number, part)
            left = left[len(part) :]
        client.h2.end_stream(number)
    for _ in range(50):
        exchange(client, server, cuts)
        client.h2.increment_flow_control_window(1 << 20)
        for number in list(client.unread):
            client.unread.pop(number)
    assert server.connection.failure is None
    for number in answers.keys() - gone:
        assert number in client.ended
        assert client.received.get(number, b"") == answers[number]
    assert server.connection.idle


@given(data=st.data())
def test_no_bytes_make_it_fail_otherwise_than_with_goaway(data: st.DataObject) -> None:
    """Frames of all kinds with any flags, streams and payloads, in any order."""
    server = Echo()
    client = Client()
    server.receive(client.h2.data_to_send())
    block = hpack.Encoder().encode(fields())
    payload = st.one_of(
        st.binary(max_size=30), st.just(block), st.just(bytes(4)), st.just(bytes(5)),
        st.just(bytes(8)), st.just(b"\x83\x86\x84"),
    )  # fmt: skip
    frames = st.builds(
        frame, st.integers(0, 11), st.integers(0, 255), st.sampled_from([0, 1, 2, 3, 5, 7]), payload
    )
    for sent in data.draw(st.lists(frames, max_size=25)):
        server.receive(sent)
        server.work()
    out = server.connection.take()
    kinds = []
    while out:
        end = 9 + int.from_bytes(out[:3], "big")
        kinds.append(out[3])
        assert len(out) >= end
        out = out[end:]
    assert (server.connection.failure is not None) == (7 in kinds)


def test_a_time_slice_handles_only_its_share_of_small_frames() -> None:
    connection = GrpcConnection(HeadCache(whole))
    greeted(connection)
    client = Client()
    client.h2.send_headers(1, fields(), end_stream=True)
    pings = frame(6, 0, 0, bytes(8)) * 5000
    used = connection.receive(pings, 0.0)
    assert connection.busy
    assert used <= SHARE_BYTES + 20
    while connection.busy:
        used += connection.receive(pings[used:], 0.0)
    assert used == len(pings)


def test_frames_that_bring_no_request_are_counted_and_grow_back() -> None:
    limiter = rate_limit.ControlFrameLimiter(0.0)
    for _ in range(rate_limit.BURST_FRAMES):
        limiter.spend(100.0)
    with pytest.raises(Exception, match="too many frames"):
        limiter.spend(100.0)
    for _ in range(int(rate_limit.FRAMES_PER_S) - 2):
        limiter.spend(101.0)


def test_pings_may_come_as_often_as_the_flag_says() -> None:
    """GEN-21: three strikes, and a response in between makes up for them."""
    patient = rate_limit.ControlFrameLimiter(5.0)
    for at in (0.0, 5.0, 10.0, 11.0, 12.0):
        patient.pinged(at, active=True)
    patient.answered()
    for at in (12.5, 13.0, 14.0):  # the first one after a response is free
        patient.pinged(at, active=True)
    with pytest.raises(Exception, match="too_many_pings"):
        patient.pinged(15.0, active=True)
    idle = rate_limit.ControlFrameLimiter(5.0)
    for at in (0.0, 100.0, 200.0):
        idle.pinged(at, active=False)
    with pytest.raises(Exception, match="too_many_pings"):
        idle.pinged(300.0, active=False)


def test_the_client_may_send_no_more_than_the_windows_allow() -> None:
    connection = GrpcConnection(HeadCache(whole))
    greeted(connection)
    client = Client()
    client.h2.clear_outbound_data_buffer()
    client.h2.send_headers(1, fields(PIECEWISE))
    connection.receive(client.h2.data_to_send(), 0.0)
    piece = frame(DATA, 0, 1, bytes(16_384))
    for _ in range(sending.STREAM_WINDOW // 16_384 + 1):
        connection.receive(piece, 0.0)
    assert frame(3, 0, 1, int(Error.FLOW_CONTROL_ERROR).to_bytes(4, "big")) in connection.take()


def test_requests_that_never_end_share_a_budget() -> None:
    """The newest is given up, and its client hears that nobody has looked at it."""
    unfinished = without_services(100_000)
    refused = int(Error.REFUSED_STREAM).to_bytes(4, "big")
    greedy, modest = (GrpcConnection(HeadCache(whole), upload_memory=unfinished) for _ in range(2))
    for connection in (greedy, modest):
        greeted(connection)
    client = Client()
    client.h2.clear_outbound_data_buffer()
    for number in range(1, 21, 2):
        client.h2.send_headers(number, fields())
    greedy.receive(client.h2.data_to_send(), 0.0)
    for number in range(1, 21, 2):
        greedy.receive(frame(DATA, 0, number, bytes(15_000)), 0.0)
        assert unfinished.held <= 100_000
    assert unfinished.refused == 4
    sent = greedy.take()
    assert [frame(3, 0, n, refused) in sent for n in range(1, 21, 2)] == [False] * 6 + [True] * 4
    other = Client()
    other.h2.clear_outbound_data_buffer()
    other.h2.send_headers(1, fields())
    modest.receive(other.h2.data_to_send() + frame(DATA, 0, 1, bytes(15_000)), 0.0)
    assert (len(greedy.uploads(0.0)), len(modest.uploads(0.0))) == (5, 1)
    modest.receive(frame(DATA, END_STREAM, 1, b"end"), 0.0)
    greedy.receive(frame(DATA, END_STREAM, 1, b"end"), 0.0)
    assert len(modest.take_requests()[1][1]) == len(greedy.take_requests()[1][1]) == 15_003
    greedy.lost()
    assert unfinished.held == 0


def test_a_refusal_is_one_frame() -> None:
    server = Echo()
    client = Client()
    client.h2.send_headers(1, fields(), end_stream=False)
    server.receive(client.h2.data_to_send())
    server.connection.refuse(1, Status(Code.NOT_FOUND, "no luck"))
    client.take(server.connection.take())
    assert client.ended == {1}


def test_what_is_remembered_of_ended_streams_is_bounded() -> None:
    connection = GrpcConnection(HeadCache(whole))
    for number in range(1, 4 * MAX_IGNORED_STREAMS, 2):
        connection.ignore(number)
    assert len(connection._ignored) == MAX_IGNORED_STREAMS


@pytest.mark.parametrize("seed", range(40))
def test_frames_that_arrive_together_mean_the_same_as_one_by_one(seed):
    """Short bodies that arrive together skip the accounts of uploads."""
    random, encoder, streams = Random(seed), hpack.Encoder(), {}
    sent = []
    for number in range(1, 9, 2):
        sizes = random.choices([frames.FRAME_BYTES, 7], [5, 1], k=random.randint(1, 5))
        length = [("content-length", str(sum(sizes)))] * random.randrange(2)
        block = encoder.encode(fields(WHOLE, *length))
        sent.append(frame(frames.HEADERS, frames.END_HEADERS, number, block))
        end = frame(DATA, END_STREAM, number, random.randbytes(sizes.pop()))
        ending = random.choice([[end], [end], [frames.rst_stream(number, Error.CANCEL)], []])
        streams[number] = [
            frame(DATA, 0, number, random.randbytes(size)) for size in sizes
        ] + ending
    while left := [each for each in streams.values() if each]:
        sent.append(random.choice(left).pop(0))

    def state(pieces):
        connection = GrpcConnection(HeadCache(whole))
        greeted(connection)
        for piece in pieces:
            assert connection.receive(piece, 0.0, share=1 << 20) == len(piece)
        bodies = {number: body for number, (_, body) in connection.take_requests().items()}
        uploads = {each.number: (each.data, each.credit) for each in connection.uploads(0.0)}
        return bodies, uploads, connection._upload_memory.held, connection._credit, connection.over

    assert state([b"".join(sent)]) == state(sent)


@pytest.mark.parametrize("ending", ["time", "bulk", "failure"])
def test_the_response_to_a_ping_waits_behind_small_responses_only(ending):
    connection, timers = GrpcConnection(HeadCache(whole)), []
    connection.on_lazy_output = lambda: timers.append(connection.flush_lazy)
    greeted(connection)
    connection.receive(frame(frames.PING, 0, 0, b"8 bytes."), 0.0)
    connection.send_response(1, b"small")
    assert b"8 bytes." not in connection.take()
    if ending == "time":
        timers[0]()
    elif ending == "bulk":
        connection.send_response(3, bytes(sending.BULK_BYTES))
    else:
        connection.receive(frame(frames.PING, 0, 0, b"short"), 0.0)
    assert connection.take().count(b"8 bytes.") == 1
    timers[0]()
    assert not connection.take()
