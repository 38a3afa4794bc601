"""The port itself: readiness, conflicts, hostile bytes, limits, and stopping within a bound."""

import asyncio
import contextlib
import resource
import select
import socket
import time

import grpc
import h2.events
import h2.exceptions
import pytest
from h2.settings import SettingCodes

from kvstore.server.client_port.exchange import Exchange
from kvstore.server.client_port.http1 import MAX_BODY_BYTES
from kvstore.server.client_port.listener import Listener
from kvstore.server.client_port.site import Limits, Site
from kvstore.server.http2 import rate_limit
from kvstore.server.http2.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    MAX_STREAM,
    PREFACE,
    Error,
    frame,
    goaway,
    rst_stream,
    settings,
)
from kvstore.server.http2.head import MAX_FIELDS, MAX_LIST_BYTES
from kvstore.server.http2.hpack import literal
from kvstore.server.sockets import SocketOptions, listen_tcp
from tests.harness.direct import DIRECT
from tests.server.client_port.service import SERVICE, WAIT_S, RawClient, Running, put
from tests.server.client_port.service import frame as message


def exchange(port: int, request: bytes) -> bytes:
    """Send bytes, close the sending side, return all that comes back."""
    with socket.create_connection(("127.0.0.1", port), timeout=WAIT_S) as connection:
        received = b""
        try:
            connection.sendall(request)
            connection.shutdown(socket.SHUT_WR)
            while data := connection.recv(65_536):
                received += data
        except OSError:
            pass  # the server would not even hear it out
        return received


async def nothing(exchange: Exchange) -> None:
    """Never asked in these tests."""


def test_a_stopped_listener_frees_its_port() -> None:
    with Running() as first:
        port = first.port
    listener = Listener(Site(nothing), listen_tcp("127.0.0.1", port, SocketOptions()))
    assert listener.port == port
    asyncio.run(listener.stop())


@pytest.mark.parametrize("iterations", range(7))
def test_stop_closes_a_connection_at_each_step_of_its_set_up(iterations):
    async def stop_early():
        listener = Listener(Site(nothing), listen_tcp("127.0.0.1", 0, SocketOptions()))
        await listener.start()
        with socket.create_connection(("127.0.0.1", listener.port), timeout=WAIT_S) as client:
            for _ in range(iterations):
                await asyncio.sleep(0)
            await listener.stop(0)
            assert asyncio.all_tasks() == {asyncio.current_task()}
            with contextlib.suppress(ConnectionResetError):
                assert client.recv(1) == b""

    asyncio.run(stop_early())


def test_streams_per_connection_are_unlimited(client: RawClient) -> None:
    while not any(isinstance(e, h2.events.RemoteSettingsChanged) for e in client.events):
        client.read()
    assert SettingCodes.MAX_CONCURRENT_STREAMS not in client.h2.remote_settings


@pytest.mark.parametrize(
    "garbage",
    [
        bytes(range(256)) * 40,
        b"\x16\x03\x01\x02\x00\x01" + bytes(500),
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET /health\r\n\r\n",
        b"GET /health HTTP/1.1\r\nContent-Length: x\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 200,
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\4\x08\0\0\0\0\0\0\0\0\0",
        b"",
    ],
)
def test_garbage_on_the_port_costs_only_its_own_connection(
    server: Running, client: RawClient, garbage: bytes
) -> None:
    assert b"200 OK" not in exchange(server.port, garbage)
    assert client.call("echo", message(put(b"fine"))).messages == [b"fine"]


def test_an_http1_head_over_the_limit_is_refused(server: Running) -> None:
    line = b"GET /health HTTP/1.1\r\nHost: a\r\nConnection: close\r\nX: %s\r\n\r\n"
    assert b" 200 OK" in exchange(server.port, line % (b"a" * 1000))
    assert b" 200 OK" not in exchange(server.port, line % (b"a" * MAX_LIST_BYTES))


def test_a_short_http1_response_arrives_in_one_piece(server: Running) -> None:
    with socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S) as probe:
        for _ in range(200):
            probe.sendall(b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n")
            assert probe.recv(65_536).endswith(b"}")


def test_a_chunked_body_may_be_longer_than_any_message() -> None:
    """A stream of keep-alives lasts as long as its lease."""

    async def count(request: Exchange) -> None:
        size = 0
        while piece := await request.read():
            size += len(piece)
        await request.send_response(200, [], b"%d" % size)

    size = MAX_BODY_BYTES + 1
    head = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n" % size
    with Running() as server:
        server.site.http = count
        assert exchange(server.port, head + bytes(size) + b"\r\n0\r\n\r\n").endswith(b"%d" % size)


def test_the_request_of_a_closed_http1_connection_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    async def hang(request: Exchange) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            server.service.seen.put("cancelled")

    monkeypatch.setattr("kvstore.server.client_port.http1.HALF_CLOSED_S", 0.1)
    with Running() as server:
        server.site.http = hang
        with socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S) as client:
            client.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        server.await_seen("cancelled")


def test_an_http1_body_over_the_limit_is_refused(server: Running) -> None:
    head = b"POST /health HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n"
    assert b"413" in exchange(server.port, head % (MAX_BODY_BYTES + 1))


@pytest.mark.parametrize(
    "headers",
    [
        [(f"x-{i}", "a") for i in range(MAX_FIELDS + 1)],
        [(f"x-{i}", "a" * 8000) for i in range(MAX_LIST_BYTES // 8000 + 1)],
    ],
    ids=["fields", "bytes"],
)
def test_http2_headers_over_the_limit_are_refused(
    server: Running, client: RawClient, headers: list[tuple[str, str]]
) -> None:
    stream = client.open("echo", *headers)
    while client.read():
        refused = [e for e in client.events if isinstance(e, h2.events.StreamReset)]
        answers = list(client.of(stream, h2.events.ResponseReceived))
        if refused or answers:
            break
    assert all(dict(response.headers)[b":status"] == b"431" for response in answers)
    other = RawClient(server.port)
    assert other.call("echo", message(put(b"fine"))).messages == [b"fine"]
    other.close()


def request_block() -> bytes:
    fields = {":method": "POST", ":scheme": "http", ":path": SERVICE + "echo"}
    fields |= {"content-type": "application/grpc", "te": "trailers"}
    return b"".join(literal(n.encode(), v.encode()) for n, v in fields.items())


def test_a_client_may_give_up_many_calls_at_once(server: Running) -> None:
    """They may all time out together. Each was a request, and its reset belongs to it."""
    block, last = request_block(), 4 * rate_limit.BURST_FRAMES + 1
    calls = b"".join(
        frame(HEADERS, END_HEADERS, number, block) + rst_stream(number, Error.CANCEL)
        for number in range(1, last, 2)
    )
    body = message(put(b"fine"))
    answered = frame(HEADERS, END_HEADERS, last, block) + frame(DATA, END_STREAM, last, body)
    with socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S) as client:
        client.sendall(PREFACE + settings({}) + calls + answered)
        received = b""
        while b"fine" not in received:
            more = client.recv(65_536)
            assert more
            received += more


def test_a_flood_of_resets_costs_the_flooder_its_connection(
    server: Running, client: RawClient
) -> None:
    flood = frame(HEADERS, END_HEADERS, 1, request_block())
    flood += 2 * rate_limit.BURST_FRAMES * rst_stream(1, Error.CANCEL)
    with socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S) as flooder:
        flooder.sendall(PREFACE + settings({}) + flood)
        response = b"".join(iter(lambda: flooder.recv(65_536), b""))
    assert b"too many frames" in response
    assert server.router.broken_rules["ENHANCE_YOUR_CALM"] == 1
    assert client.call("echo", message(put(b"fine"))).messages == [b"fine"]


def test_a_client_that_pings_too_often_is_told_so() -> None:
    """GEN-21: the text is the one that gRPC clients look for."""
    with Running(limits=Limits(ping_s=60.0)) as server, RawClient(server.port) as client:
        client.open("echo")
        for _ in range(10):
            client.h2.ping(bytes(8))
        client.flush()
        while client.read():
            pass
        (end,) = [e for e in client.events if isinstance(e, h2.events.ConnectionTerminated)]
        assert end.additional_data == b"too_many_pings"


@pytest.mark.parametrize("gap_s", [WAIT_S, -1])
def test_a_ping_is_acknowledged_however_quickly_its_client_calls(monkeypatch, gap_s):
    """The timer does it for a busy client, and the next response for any other."""
    monkeypatch.setattr("kvstore.server.client_port.protocols.BUSY_CLIENT_GAP_S", gap_s)
    if gap_s < 0:
        monkeypatch.setattr("kvstore.server.scheduling.coalescing.PING_ACK_DELAY_S", 3600)
    with Running() as server, RawClient(server.port) as client:
        client.call("echo", message(put(b"first")))
        client.h2.ping(bytes(8))
        for _ in range(5000):
            client.call("echo", message(put(b"again")))
            if any(isinstance(event, h2.events.PingAckReceived) for event in client.events):
                return
    pytest.fail("the ping was never acknowledged")


def test_a_client_that_answers_no_ping_is_given_up() -> None:
    """GEN-19: its watches would stay for ever."""
    limits = Limits(keepalive_s=0.1, keepalive_timeout_s=0.1)
    with Running(limits=limits) as server:
        with socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S) as silent:
            silent.sendall(PREFACE + settings({}))
            while silent.recv(65_536):
                pass
        with RawClient(server.port) as client:  # which answers
            while not any(isinstance(e, h2.events.PingReceived) for e in client.events):
                assert client.read()
            assert client.call("echo", message(put(b"alive"))).messages == [b"alive"]


@pytest.mark.parametrize(("interval_s", "timeout_s"), [(0, 20), (60, 0)])
def test_a_keepalive_interval_or_timeout_of_zero_never_drops_a_client(interval_s, timeout_s):
    limits = Limits(keepalive_s=interval_s, keepalive_timeout_s=timeout_s)
    with Running(limits=limits) as server, RawClient(server.port) as client:
        client.call("echo", message(put()))
        (protocol,) = server.listener.protocols
        server.on_loop(lambda: [protocol.tick(server.loop.time() + s) for s in (100, 200)])
        assert client.call("echo", message(put(b"alive"))).messages == [b"alive"]


def test_a_ping_does_not_wait_for_the_next_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    """GEN-19: else an interval of one second would become two."""
    for module in ("listener", "protocols"):
        monkeypatch.setattr(f"kvstore.server.client_port.{module}.TICK_S", 3600.0)
    with Running(limits=Limits(keepalive_s=0.5)) as server, RawClient(server.port) as client:
        client.call("echo", message(put()))
        client.h2.ping(b"the last")
        client.flush()
        while not any(isinstance(e, h2.events.PingAckReceived) for e in client.events):
            assert client.read()
        (protocol,) = server.listener.protocols
        server.on_loop(lambda: protocol.tick(server.loop.time()))
        while not any(isinstance(e, h2.events.PingReceived) for e in client.events):
            assert client.read()


# Many clients.


def test_a_client_beyond_the_limit_is_served_when_another_leaves() -> None:
    with Running(max_connections=2) as server:
        first, second = RawClient(server.port), RawClient(server.port)
        for client in (first, second):
            assert client.call("echo", message(put(b"in"))).messages == [b"in"]
        with RawClient(server.port) as third:
            stream = third.open("echo")
            third.data(stream, message(put(b"waited")), end=True)
            assert select.select([third.socket], [], [], 0.2)[0] == []
            assert first.call("echo", message(put(b"unharmed"))).messages == [b"unharmed"]
            second.close()
            assert third.answer(stream).messages == [b"waited"]
        first.close()


def test_who_asks_for_nothing_cannot_keep_others_out(caplog: pytest.LogCaptureFixture) -> None:
    """Neither without a word, nor by an empty HTTP/2 connection, nor by half a request."""
    with Running(max_connections=4) as server, RawClient(server.port) as known:
        assert known.call("echo", message(put(b"in"))).messages == [b"in"]
        with contextlib.ExitStack() as strangers:
            for said in (b"", PREFACE + settings({}), b"GET / HTTP/1.1\r\n"):
                stranger = socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S)
                strangers.enter_context(stranger).sendall(said)
            for _ in range(3):
                client = strangers.enter_context(RawClient(server.port))
                assert client.call("echo", message(put(b"new"))).messages == [b"new"]
        assert known.call("echo", message(put(b"still in"))).messages == [b"still in"]
    assert "ending those whose clients ask for nothing" in caplog.text


def test_a_port_that_could_not_accept_serves_again(caplog: pytest.LogCaptureFixture) -> None:
    """Here for want of descriptors."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with Running() as server, socket.socket() as client:
        client.settimeout(WAIT_S)
        with socket.socket() as lowest:
            taken = lowest.fileno()
        resource.setrlimit(resource.RLIMIT_NOFILE, (taken, limits[1]))
        try:
            client.connect(("127.0.0.1", server.port))
            give_up_at = time.monotonic() + WAIT_S
            while "cannot accept connections" not in caplog.text:
                assert time.monotonic() < give_up_at
                time.sleep(0.01)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        client.sendall(b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n")
        assert client.recv(1000).startswith(b"HTTP/1.1 200")


# Stopping.


def test_stop_refuses_connections_and_lets_a_unary_call_finish() -> None:
    with (
        Running(stop_grace_s=WAIT_S) as server,
        grpc.insecure_channel(f"127.0.0.1:{server.port}", DIRECT) as channel,
    ):
        pending = channel.unary_unary(SERVICE + "hang").future(put(), timeout=WAIT_S)
        server.await_seen("started")
        server.stop()
        await_refusal(server.port)
        server.on_loop(lambda: server.service.pending[-1].set_result(b"finished"))
        assert pending.result() == b"finished"


def await_refusal(port: int) -> None:
    """Connect until the port refuses, for as long as anything may take."""
    give_up_at = time.monotonic() + WAIT_S
    while time.monotonic() < give_up_at:
        try:
            socket.create_connection(("127.0.0.1", port), timeout=WAIT_S).close()
        except ConnectionError:
            return  # refused, or reset while the port closed
    pytest.fail("the port still accepts connections")


def test_stop_ends_open_streams_with_server_stopped() -> None:
    with Running() as server, grpc.insecure_channel(f"127.0.0.1:{server.port}", DIRECT) as channel:
        open_stream = channel.stream_stream(SERVICE + "stream_hang")
        streams = [open_stream(iter(()), timeout=WAIT_S) for _ in range(50)]
        for stream in streams:
            assert next(stream) == b"open"
        server.stop()
        for stream in streams:
            with pytest.raises(grpc.RpcError):
                next(stream)
            assert stream.code() == grpc.StatusCode.UNAVAILABLE
            assert stream.details() == "etcdserver: server stopped"


def test_stop_ends_calls_that_wait_for_other_clients() -> None:
    """CON-06: who waits for a lock must hear of it, and can wait elsewhere."""
    with (
        Running(stop_grace_s=WAIT_S) as server,
        grpc.insecure_channel(f"127.0.0.1:{server.port}", DIRECT) as channel,
    ):
        waiting = channel.unary_unary(SERVICE + "wait").future(put(), timeout=WAIT_S)
        server.await_seen("started")
        server.stop()
        error = waiting.exception()
        assert isinstance(error, grpc.RpcError)
        assert error.code() is grpc.StatusCode.UNAVAILABLE
        assert error.details() == "etcdserver: server stopped"
        server.await_seen("cancelled")


def test_a_client_that_is_sent_elsewhere_fails_no_call() -> None:
    """RFT-07: gRPC repeats what the first server refuses, though its connection stays open."""
    with Running(stop_grace_s=WAIT_S) as first, Running() as second:
        target = f"ipv4:127.0.0.1:{first.port},127.0.0.1:{second.port}"
        options = [*DIRECT, ("grpc.default_authority", "test")]
        with grpc.insecure_channel(target, options=options) as channel:
            open_call = channel.unary_unary(SERVICE + "hang").future(put(), timeout=WAIT_S)
            first.await_seen("started")
            first.stop()
            echo = channel.unary_unary(SERVICE + "echo")
            while not second.service.calls:
                assert echo(put(b"x"), timeout=WAIT_S) == b"x"
            first.on_loop(lambda: first.service.pending[-1].set_result(b"finished"))
            assert open_call.result() == b"finished"


def test_stop_cancels_what_outlives_the_grace() -> None:
    with Running(stop_grace_s=0.1) as server:
        client = RawClient(server.port)
        client.data(client.open("hang"), message(put()), end=True)
        server.await_seen("started")
        server.stop()
        server.await_seen("cancelled")
        while client.socket.recv(65_536):  # h2 accepts no frame after a GOAWAY
            pass
        client.close()


def test_a_client_that_ignores_the_first_goaway_gets_the_final_one() -> None:
    with Running(stop_grace_s=WAIT_S) as server, RawClient(server.port) as client:
        assert client.call("echo", message(put(b"x"))).messages == [b"x"]
        server.stop()
        received = b"".join(iter(lambda: client.socket.recv(65_536), b""))
    assert goaway(MAX_STREAM, Error.NO_ERROR) in received
    assert received.endswith(goaway(1, Error.NO_ERROR))


def test_stop_does_not_wait_for_idle_connections() -> None:
    with Running(stop_grace_s=WAIT_S * 10) as server:
        idle = RawClient(server.port)
        assert idle.call("echo", message(put(b"x"))).messages == [b"x"]
        http1 = socket.create_connection(("127.0.0.1", server.port))
        http1.sendall(b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n")
        assert http1.recv(1000).startswith(b"HTTP/1.1 200")
        server.stop()
        server.join()
        for connection in (idle, http1):
            connection.close()


def test_stop_gives_up_on_a_handler_that_resists(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        entered, released = asyncio.Event(), asyncio.Event()

        async def stubborn(exchange: Exchange) -> None:
            entered.set()
            while not released.is_set():
                with contextlib.suppress(asyncio.CancelledError):
                    await released.wait()

        listener = Listener(Site(stubborn), listen_tcp("127.0.0.1", 0, SocketOptions()))
        await listener.start()
        _, writer = await asyncio.open_connection("127.0.0.1", listener.port)
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        await entered.wait()
        await listener.stop(0.05)
        released.set()
        writer.close()

    asyncio.run(scenario())
    assert "closed before all calls had ended" in caplog.text


def test_a_held_port_answers_only_a_scrape_and_serves_those_that_waited_once_released() -> None:
    scrape, health = (b"GET %b HTTP/1.1\r\nHost: a\r\n\r\n" % p for p in (b"/metrics", b"/health"))
    with Running() as server, contextlib.ExitStack() as stack:

        def ask(request: bytes) -> socket.socket:
            made = socket.create_connection(("127.0.0.1", server.port), timeout=WAIT_S)
            stack.enter_context(made).sendall(request)
            return made

        def read_to_the_end(connection: socket.socket) -> bytes:
            return b"".join(iter(lambda: connection.recv(65_536), b""))

        before = ask(health)
        assert before.recv(65_536).startswith(b"HTTP/1.1 200")
        server.on_loop(server.listener.hold)
        with contextlib.suppress(ConnectionResetError):
            read_to_the_end(before)

        waiting = [ask(health), ask(scrape + health), ask(PREFACE + settings({}))]

        assert read_to_the_end(ask(scrape)).startswith(b"HTTP/1.1 200")
        assert select.select(waiting, [], [], 0)[0] == []
        server.on_loop(server.listener.release)
        assert all(connection.recv(65_536) for connection in waiting)
