"""Streams that are served by callbacks, over HTTP/2 and over a pipe that must be awaited."""

import asyncio
import queue

import h2.events
import pytest

from kvstore.api.errors import NO_LEADER, STOPPED, Code, EtcdError
from kvstore.server.client_port import pipelined
from kvstore.server.client_port.messages import unframed
from tests.server.client_port.service import (
    SERVICE,
    WAIT_S,
    Put,
    RawClient,
    Running,
    frame,
    iterations_during,
    put,
)
from tests.server.scheduling.processor import always_late
from tests.server.standalone import new_router


def echo(call, batch):
    batch.reply([request.value for request in batch.requests])


@pytest.fixture
def server():
    """Its method "held" leaves the reply to the test."""
    running = Running()
    running.batches = queue.Queue()

    def hold(call, batch):
        batch.on_cancel = lambda: running.service.seen.put("cancelled")
        running.batches.put(batch)

    running.router.pipelined(SERVICE + "held", Put.FromString, hold)
    running.router.pipelined(SERVICE + "at_once", Put.FromString, echo)
    with running:
        yield running


def sent(server, client, stream, value=b""):
    client.data(stream, frame(put(value)))
    return server.batches.get(timeout=WAIT_S)


def test_responses_keep_their_order_and_an_error_comes_after_earlier_ones(server, client):
    stream = client.open("held")
    first, second, third = (sent(server, client, stream) for _ in range(3))
    server.on_loop(lambda: (third.reply(EtcdError(NO_LEADER)), second.reply([b"2"])))
    server.on_loop(lambda: first.reply([b"1"]))
    response = client.answer(stream)
    assert (response.messages, response.code) == ([b"1", b"2"], NO_LEADER.code)


def test_requests_in_frames_of_their_own_that_arrive_together_are_one_batch(server, client):
    stream = client.open("held")
    sent(server, client, stream)
    for _ in range(50):
        client.h2.send_data(stream, frame(put()))
    client.flush()
    assert len(server.batches.get(timeout=WAIT_S).requests) == 50


@pytest.mark.parametrize("bad", [frame(b"\xff"), frame(put(b"cut"))[:-1], frame(b"", flag=1)])
def test_the_requests_before_a_bad_one_are_answered(server, client, bad):
    response = client.call("at_once", frame(put(b"a")) + frame(put(b"b")) + bad)
    assert (response.messages, response.code) == ([b"a", b"b"], Code.INTERNAL)
    assert server.router.methods[SERVICE + "at_once"].receive_failures == 1


def test_more_than_the_windows_and_the_limit_hold_is_all_answered(client):
    values = [b"%099d" % number for number in range(3 * pipelined.MAX_UNANSWERED)]
    response = client.call("at_once", b"".join(frame(put(value)) for value in values))
    assert (response.messages, response.code) == (values, Code.OK)


def test_no_more_than_the_limit_is_read_ahead(server, client, monkeypatch):
    monkeypatch.setattr(pipelined, "MAX_UNANSWERED", 4)
    stream = client.open("held")
    client.data(stream, frame(put()) * 7)
    first = server.batches.get(timeout=WAIT_S)
    client.call("echo", frame(put()))
    assert (len(first.requests), server.batches.empty()) == (4, True)
    server.on_loop(lambda: first.reply([b""] * 4))
    assert len(server.batches.get(timeout=WAIT_S).requests) == 3


@pytest.mark.parametrize(
    ("how", "code"),
    [
        ("reset", Code.CANCELLED),
        ("close", Code.CANCELLED),
        ("deadline", Code.DEADLINE_EXCEEDED),
        ("stop", STOPPED.code),
    ],
)
def test_each_end_cancels_the_batch_and_is_counted(server, how, code):
    with RawClient(server.port) as client:
        stream = client.open("held")
        sent(server, client, stream)
        (call,) = server.router._streams
        ends = {
            "reset": lambda: client.reset(stream),
            "close": client.close,
            "deadline": lambda: server.on_loop(lambda: expire(server.router, call)),
            "stop": lambda: server.on_loop(server.router.stop),
        }
        ends[how]()
        server.await_seen("cancelled")
        if code is not Code.CANCELLED:
            client.wait_for(stream, h2.events.StreamEnded)
            assert client.answer(stream).code is code
    assert (server.router.methods[SERVICE + "held"].handled[code], server.router._streams) == (
        1,
        {},
    )


def expire(router, call):
    call.deadline = router.deadlines.after(0)
    router.deadlines.add(call)


def test_other_tasks_run_between_the_batches_of_a_pipe():
    router = new_router(scheduler=always_late())
    router.pipelined(SERVICE + "at_once", Put.FromString, echo)
    left, responses = [put(b"%d" % number) for number in range(200)], []

    class Pipe:
        peer = ""
        abort = None

        async def receive(self):
            return left.pop(0) if left else None

        def ready(self, most):
            return []

        def push(self, pieces):
            responses.extend(unframed(b"".join(pieces)))
            return asyncio.sleep(0)

    iterations, status = iterations_during(
        lambda: router.run(router.plan(SERVICE + "at_once", {}), Pipe())
    )
    assert (responses, status.code) == ([b"%d" % number for number in range(200)], Code.OK)
    assert iterations > 200
