"""What one client can use up: time and memory have bounds, and others are served meanwhile."""

import asyncio
import contextlib
import socket
from select import select
from typing import cast

import pytest
from h2.errors import ErrorCodes
from h2.events import (
    DataReceived,
    PingAckReceived,
    ResponseReceived,
    StreamReset,
)
from h2.settings import SettingCodes

from kvstore.cluster.processes.launch import wait_until
from kvstore.server.client_port.calls import Call, Deadlines
from kvstore.server.client_port.http1 import IGNORED_BYTES, UNREAD_BYTES
from kvstore.server.client_port.protocols import Http2Protocol
from kvstore.server.client_port.router import SendMessages
from kvstore.server.client_port.unread import RESPONSE_BYTES
from kvstore.server.http2.frames import FRAME_BYTES
from kvstore.server.http2.sending import BATCH_BYTES, CONNECTION_WINDOW
from kvstore.server.mvcc import fields
from kvstore.server.mvcc.fields import FieldCache
from kvstore.server.scheduling.coalescing import WriteCoalescer
from tests.harness.http_client import ask
from tests.harness.unread import FrozenStreams
from tests.server.client_port.service import SERVICE, WAIT_S, Put, RawClient, Running, frame, put
from tests.server.scheduling.processor import always_late

GET = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n"


def answers(client: socket.socket, count: int) -> bytes:
    """Read so many answers, each of which has a body that ends with a brace."""
    received = b""
    while received.count(b"}") < count:
        more = client.recv(65_536)
        assert more, received
        received += more
    return received


def test_a_connection_goes_on_behind_a_body_that_nobody_needed(server: Running) -> None:
    """It comes after the response: Python's http.client sends headers and body apart."""
    with socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S) as client:
        for _ in range(3):
            client.sendall(b"POST /nowhere HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n")
            received = b""
            while b"not found" not in received:
                received += client.recv(65_536)
            client.sendall(b"{}")
        client.sendall(GET)
        assert b"200 OK" in answers(client, 1)


def test_line_breaks_after_a_body_are_ignored(server: Running) -> None:
    post = b"POST /nowhere HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}"
    with socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S) as client:
        for sent in (post + b"\r\n" + GET + b"\n", b"\r\n" + GET, GET):
            client.sendall(sent)
            assert b"200 OK" in answers(client, 1)


def test_a_long_body_that_nobody_needs_ends_the_connection_as_announced(server: Running) -> None:
    head = b"POST /nowhere HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (IGNORED_BYTES + 1)
    with socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S) as client:
        client.sendall(head)
        received = b"".join(iter(lambda: client.recv(65_536), b""))
    assert b"404" in received
    assert b"\r\nConnection: close\r\n" in received  # capitalized, as by etcd


@pytest.mark.parametrize("target", ["http://a/version", "http://a:2379/version?x"])
def test_a_target_may_be_a_whole_url(server: Running, target: str) -> None:
    """As a proxy's client sends it."""
    with socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S) as client:
        client.sendall(f"GET {target} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        assert b"200 OK" in answers(client, 1)


@pytest.mark.long
def test_requests_in_advance_wait_in_the_socket(server: Running) -> None:
    """They are answered in their order, but only so many bytes of them are read before."""
    request = GET[:-2] + b"X-Long: %s\r\n\r\n" % (b"x" * 1000)
    count = 2 * UNREAD_BYTES // len(request)
    with socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S) as client:
        client.setblocking(False)
        sent, answered, data = 0, 0, request * count
        received: list[bytes] = []
        while answered < count:
            readable, writable, _ = select(
                [client], [client] if sent < len(data) else [], [], WAIT_S
            )
            assert readable or writable
            if writable:
                sent += client.send(data[sent : sent + 65_536])
            if readable:
                received.append(client.recv(1 << 20))
                answered += received[-1].count(b"}")
    assert b"".join(received).count(b"200 OK") == count


class FakeProtocol:
    """A connection that has always more to do."""

    def __init__(self, coalescer: WriteCoalescer, *, fails: bool = False) -> None:
        self.coalescer = coalescer
        self.fails = fails
        self.went_on = self.flushed = self.aborted = 0

    def flush(self) -> None:
        if self.fails:
            raise RuntimeError("a bug in a connection")
        self.flushed += 1

    def go_on(self) -> None:
        self.went_on += 1
        self.coalescer.defer(self, busy=True)

    def abort(self) -> None:
        self.aborted += 1


def test_connections_that_send_much_are_served_round_robin() -> None:
    async def scenario() -> None:
        coalescer = WriteCoalescer(asyncio.get_running_loop(), always_late())
        protocols = [FakeProtocol(coalescer) for _ in range(5)]
        for protocol in protocols:
            coalescer.defer(protocol, busy=True)
        await asyncio.sleep(0)
        for expected in range(1, 11):
            await asyncio.sleep(0)
            assert sum(protocol.went_on for protocol in protocols) == expected
        assert {protocol.went_on for protocol in protocols} == {2}

    asyncio.run(scenario())


def test_a_connection_that_asks_for_little_passes_those_that_never_end() -> None:
    async def scenario() -> None:
        coalescer = WriteCoalescer(asyncio.get_running_loop(), always_late())
        for _ in range(100):
            coalescer.defer(FakeProtocol(coalescer), busy=True)
        await asyncio.sleep(0)
        modest = FakeProtocol(coalescer)
        coalescer.defer(modest, busy=False)
        for _ in range(3):
            await asyncio.sleep(0)
        assert modest.went_on == 1

    asyncio.run(scenario())


def send_unread(client: RawClient, calls: int, size: int = 3000) -> list[int]:
    """Make calls whose answers do not fit into the client's window; return when all have come."""
    client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 0})
    body = frame(Put(value=bytes(size)).SerializeToString())
    streams = []
    for _ in range(calls):
        streams.append(client.open("echo"))
        client.data(streams[-1], body, end=True)
    client.h2.ping(b"all sent")
    client.flush()
    while client.read() and not any(isinstance(e, PingAckReceived) for e in client.events):
        pass
    return streams


def test_small_calls_do_not_wait_for_a_long_response() -> None:
    with Running() as server, RawClient(server.port) as client:
        client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 1000})
        client.flush()
        long = client.open("echo")
        client.unread.add(long)
        client.data(long, frame(put(bytes(50_000))), end=True)
        for _ in range(5):
            assert client.call("echo", frame(put(b"small"))).messages == [b"small"]
        client.h2.increment_flow_control_window(60_000, long)
        client.flush()
        assert client.answer(long).messages == [bytes(50_000)]


def test_responses_leave_though_another_connection_fails(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        coalescer = WriteCoalescer(asyncio.get_running_loop())
        broken, fine = FakeProtocol(coalescer, fails=True), FakeProtocol(coalescer)
        coalescer.flush_soon(broken)
        coalescer.flush_soon(fine)
        coalescer.flush()
        assert (broken.aborted, fine.flushed, fine.aborted) == (1, 1, 0)

    asyncio.run(scenario())
    assert "a connection has failed" in caplog.text


@pytest.mark.long
def test_deadlines_of_calls_that_have_ended_cost_little() -> None:
    """Whatever deadlines clients choose: calls that end soon need no timer, and others share a few
    thousand."""

    async def scenario() -> None:
        deadlines = Deadlines()
        calls = [cast(Call, type("Open", (), {"over": False, "tick": 0})()) for _ in range(50_000)]
        for number, call in enumerate(calls):
            call.deadline = deadlines.after(10 + number**2)
            deadlines.add(call)
        for call in calls[::2]:
            call.over = True
        deadlines._start_timers()
        assert [call.tick > 0 for call in calls[:4]] == [False, True, False, True]
        for call in calls:
            deadlines.discard(call)
        assert not any(deadlines._due.values())
        assert len(deadlines._due) < 5000

    asyncio.run(scenario())


def test_the_oldest_responses_are_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fields, "KEPT_BYTES", 100_000)
    monkeypatch.setattr(fields, "SPARE_BYTES", 10_000)
    kept = FieldCache()
    for number in range(10_000):
        kept.keep([b"%d" % number], [b"field"])
        assert kept.bytes <= 100_000
    assert b"9999" in kept.kept and b"0" not in kept.kept
    for key in list(kept.kept):
        kept.forget(key)
    assert kept.bytes == 0


def test_values_written_long_ago_leave_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fields, "WRITTEN_BYTES", 100_000)
    written = fields.WriteCache()
    for number in range(10_000):
        written.add(b"%d" % number, b"value %d" % number)
        assert written.get_many([b"%d" % number]) == [b"value %d" % number]
        assert len(written._young) + len(written._old) <= 2 * 100_000 // fields.ENTRY_BYTES + 2
    assert written.get_many([b"0", b"9999"]) == [None, b"value 9999"]
    written.add(b"9999", bytes(fields.WRITTEN_VALUE_BYTES + 1))
    assert written.get_many([b"9999"]) == [None]


def test_unread_streams_hold_up_no_call() -> None:
    """Neither by their responses nor by the requests that wait behind those."""
    body = frame(put(bytes(16_000)))
    with Running() as server, RawClient(server.port) as client:
        client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 100})
        for _ in range(CONNECTION_WINDOW // (4 * len(body)) + 10):
            stream = client.open("stream_echo")
            client.unread.add(stream)
            client.data(stream, body)
            client.wait_for(stream, DataReceived)
            client.data(stream, body * 4)
        assert client.call("echo", frame(put(b"served"))).messages == [b"served"]


def test_a_response_that_many_streams_share_counts_once() -> None:
    shared = bytes(100_000)

    async def send_shared(call: Call, requests: object, send: SendMessages) -> None:
        await send(shared)

    with Running() as server, RawClient(server.port) as client:
        server.router.stream(SERVICE + "shared", Put.FromString, send_shared)
        client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 0})
        for _ in range(10):
            client.wait_for(client.open("shared"), ResponseReceived)
        assert server.router.unread.total == 100_000 + 10 * RESPONSE_BYTES


@pytest.mark.parametrize("method", ["stream_deaf", "stream_echo"])
def test_requests_that_wait_in_streams_have_a_bound(method: str) -> None:
    """Whether their handler does not read them, or they are never completed."""
    with Running(max_kept=150_000) as server, RawClient(server.port) as client:
        for _ in range(3):
            client.data(client.open(method), frame(bytes(90_000))[:60_000])
        with contextlib.suppress(ConnectionError):
            while client.read():
                pass
        assert server.router.unread_connections == 1


def test_a_stalled_response_is_ended_above_the_limit_and_its_connection_goes_on(monkeypatch):
    monkeypatch.setattr("kvstore.server.client_port.unread.LIMIT_BYTES", 30_000)
    monkeypatch.setattr("kvstore.server.client_port.unread.STALL_S", 0)
    with Running() as server, RawClient(server.port) as client:
        older, newer = send_unread(client, 2, size=20_000)
        assert client.wait_for(older, StreamReset).error_code == ErrorCodes.INTERNAL_ERROR
        client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 65_535})
        client.flush()
        assert client.answer(newer).messages == [bytes(20_000)]
        assert "\nkvstore_unread_responses_ended_total 1\n" in ask(server.port, "/metrics").body


def test_an_unread_response_counts_for_the_member_until_it_is_read() -> None:
    with Running() as server, RawClient(server.port) as client:
        [stream] = send_unread(client, 1, size=20_000)
        wait_until(lambda: server.router.unread.total > 20_000, WAIT_S, "the response")
        client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 65_535})
        client.flush()
        assert client.answer(stream).messages == [bytes(20_000)]
        wait_until(lambda: not server.router.unread.total, WAIT_S, "its release")


def test_frozen_clients_give_all_connections_small_buffers_until_they_have_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def batch_sizes():
        protocols = list(server.listener.protocols)
        return {p.connection.batch_bytes for p in protocols if isinstance(p, Http2Protocol)}

    monkeypatch.setattr("kvstore.server.client_port.listener.BUFFERED_BYTES", 1000)
    with Running() as server, RawClient(server.port) as reader:
        frozen = FrozenStreams(f"127.0.0.1:{server.port}", SERVICE + "stream_flood")
        with contextlib.closing(frozen):
            frozen.open(Put())
            wait_until(lambda: batch_sizes() == {FRAME_BYTES}, WAIT_S, "small buffers")
            stream = reader.open("echo")
            reader.data(stream, frame(Put(value=bytes(60_000)).SerializeToString()), end=True)
            assert reader.answer(stream).messages == [bytes(60_000)]
        wait_until(lambda: batch_sizes() == {BATCH_BYTES}, WAIT_S, "the usual buffers")
