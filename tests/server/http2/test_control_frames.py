"""The budget of control frames: real clients' patterns never exhaust it, and floods do.

The clock stands still in these tests, so each pattern runs at an infinite rate.
"""

import itertools
from collections.abc import Callable

import pytest

from kvstore.server.client_port.connection import GrpcConnection
from kvstore.server.http2 import frames, rate_limit
from kvstore.server.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, Error, frame
from kvstore.server.http2.head import HeadCache
from kvstore.server.http2.hpack import literal
from tests.server.http2.echo import PIECEWISE, WHOLE, Echo, fields, greeted, whole

BUDGET = 50
ROUNDS = 10 * BUDGET
PING = frame(frames.PING, 0, 0, bytes(8))
UNARY, STREAMING = (
    b"".join(literal(name.encode(), value.encode()) for name, value in fields(path))
    for path in (WHOLE, PIECEWISE)
)
FLOODS = {
    "pings": PING,
    "acknowledgements": frame(frames.PING, frames.ACK, 0, bytes(8)),
    "settings": frames.settings({}),
    "resets": frames.rst_stream(1, Error.CANCEL),
    "priorities": frame(frames.PRIORITY, 0, 1, bytes(5)),
    "empty data": frame(DATA, 0, 1),
    "unknown frames": frame(0x20, 0, 0),
}


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Echo:
    monkeypatch.setattr(rate_limit, "BURST_FRAMES", BUDGET)
    echo = Echo(GrpcConnection(HeadCache(whole), ping_s=5.0))
    greeted(echo.connection)
    return echo


def send(server: Echo, data: bytes) -> bytes:
    server.receive(data)
    server.work()
    return server.connection.take()


def call(number: int, block: bytes = UNARY) -> bytes:
    return frame(HEADERS, END_HEADERS, number, block) + frame(DATA, END_STREAM, number, b"echo")


def cancel(number: int) -> bytes:
    return frames.rst_stream(number, Error.CANCEL)


def resize(number: int) -> bytes:
    return frames.settings({frames.INITIAL_WINDOW_SIZE: 65_535 + number})


@pytest.mark.parametrize("block", [UNARY, STREAMING], ids=["unary", "streaming"])
@pytest.mark.parametrize(
    "reaction",
    [
        pytest.param(lambda n: frames.window_update(0, 9) + PING, id="bandwidth ping"),
        pytest.param(lambda n: PING + resize(n), id="new window size"),
        pytest.param(cancel, id="reset that crosses the response"),
        pytest.param(lambda n: 4 * cancel(n) + PING, id="a reset for each late frame"),
    ],
)
def test_a_client_may_react_to_every_response(
    server: Echo, block: bytes, reaction: Callable[[int], bytes]
) -> None:
    for number in range(1, 2 * ROUNDS, 2):
        assert b"echo" in send(server, call(number, block))
        server.work()
        send(server, reaction(number))
    assert server.connection.failure is None
    assert server.connection.idle


def test_a_watcher_may_ping_after_every_event(server: Echo) -> None:
    send(server, frame(HEADERS, END_HEADERS, 1, STREAMING))
    for number in range(ROUNDS):
        server.streams[0].write(b"event")
        assert b"event" in server.connection.take()
        send(server, PING + resize(number))
    assert server.connection.failure is None


def test_all_calls_may_time_out_while_their_responses_travel(server: Echo) -> None:
    numbers = range(1, 2 * ROUNDS, 2)
    assert send(server, b"".join(map(call, numbers))).count(b"echo") == ROUNDS
    send(server, b"".join(map(cancel, numbers)))
    assert server.connection.failure is None


def test_every_request_may_have_continued_headers(server: Echo) -> None:
    for number in range(1, 2 * ROUNDS, 2):
        request = (
            frame(HEADERS, 0, number, UNARY[:9])
            + frame(frames.CONTINUATION, END_HEADERS, number, UNARY[9:])
            + frame(DATA, END_STREAM, number, b"echo")
        )
        assert b"echo" in send(server, request)


@pytest.mark.parametrize("calls", [1, ROUNDS])
@pytest.mark.parametrize("flood", FLOODS)
def test_a_flood_ends_the_connection_however_much_it_has_worked(
    server: Echo, monkeypatch: pytest.MonkeyPatch, flood: str, calls: int
) -> None:
    monkeypatch.setattr(rate_limit, "MAX_FRAMES", 2 * BUDGET)
    server.connection.limiter.ping_s = 0.0  # as over TLS
    for number in range(1, 2 * calls, 2):
        send(server, call(number))
    answers = [send(server, FLOODS[flood]) for _ in range(2 * BUDGET + 1)]
    assert b"too many frames" in b"".join(answers)


def test_occasional_requests_do_not_cover_a_flood(server: Echo) -> None:
    sent = [send(server, call(n) + 20 * resize(n)) for n in range(1, BUDGET, 2)]
    assert b"too many frames" in b"".join(sent)


def test_new_window_sizes_for_many_streams_are_spread_over_time_slices(server: Echo) -> None:
    numbers = itertools.islice(itertools.count(1, 2), ROUNDS)
    send(server, b"".join(frame(HEADERS, END_HEADERS, n, STREAMING) for n in numbers))
    used = server.connection.receive(resize(1) + resize(2), 0.0, share=ROUNDS)
    assert (used, server.connection.busy) == (len(resize(1)), True)


def test_requests_that_cross_the_first_goaway_are_served(server: Echo) -> None:
    """RFC 9113, section 6.8."""
    server.connection.announce_drain()
    warning = server.connection.take()
    assert warning[: -len(PING)] == frames.goaway(frames.MAX_STREAM, Error.NO_ERROR)
    assert b"echo" in send(server, FLOODS["acknowledgements"] + call(1))
    acknowledgement = frame(frames.PING, frames.ACK, 0, warning[-8:])
    assert send(server, acknowledgement + call(3)) == frames.goaway(1, Error.NO_ERROR)
