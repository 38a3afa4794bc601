"""A client that leaves at its deadline has timed out. One that leaves early has cancelled."""

import asyncio
import math
import queue

import pytest

from kvstore.api.errors import Code
from kvstore.server.client_port import calls
from tests.server.client_port.service import SERVICE, WAIT_S, Put, RawClient, Running, frame, put


def counted(name: str, *, age_s: float, left_s: float) -> list[Code]:
    """Reset a call `left_s` before its deadline, and return the codes that counted it."""
    started: queue.Queue[None] = queue.Queue()

    def age(call, *_):
        def move_deadline():  # The server's timer stays an hour away, so the reset comes first.
            server.router.deadlines._start_timers()
            call._began -= age_s
            call.deadline = server.loop.time() + left_s
            started.put(None)

        server.loop.call_soon(move_deadline)

    async def hang(call, *_):
        age(call)
        await asyncio.Event().wait()

    server = Running()
    server.router.unary(SERVICE + "Put", Put.FromString, age)
    server.router.pipelined(SERVICE + "LeaseKeepAlive", Put.FromString, age)
    for streaming in ("RangeStream", "Watch", "Observe"):
        server.router.stream(SERVICE + streaming, Put.FromString, hang)
    handled = server.router.methods[SERVICE + name].handled
    with server, RawClient(server.port) as client:
        stream = client.open(name, ("grpc-timeout", "1H"))
        client.data(stream, frame(put()), end=True)
        started.get(timeout=WAIT_S)
        client.reset(stream)
        for _ in range(2):  # The second round trip follows the cancelled task's last step.
            client.call("echo", frame(put()))
        return [code for code in Code for _ in range(handled[code])]


@pytest.mark.parametrize("name", ["Put", "LeaseKeepAlive", "RangeStream"])
@pytest.mark.parametrize(
    ("left_s", "code"),
    [
        (-1, Code.DEADLINE_EXCEEDED),
        (calls.GIVE_UP_MARGIN_S, Code.DEADLINE_EXCEEDED),
        (600, Code.CANCELLED),
    ],
)
def test_only_a_reset_near_the_deadline_counts_as_a_timeout(name, left_s, code):
    assert counted(name, age_s=86_400, left_s=left_s) == [code]


def test_a_reset_before_the_last_tenth_of_the_timeout_is_a_cancellation(monkeypatch):
    monkeypatch.setattr(calls, "GIVE_UP_MARGIN_S", math.inf)
    assert counted("Put", age_s=3000, left_s=600) == [Code.CANCELLED]


@pytest.mark.parametrize("name", ["Watch", "Observe"])
def test_a_watch_that_is_closed_at_its_deadline_has_not_failed(name):
    assert counted(name, age_s=60, left_s=0) == [Code.CANCELLED]
