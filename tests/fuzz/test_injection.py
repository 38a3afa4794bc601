"""A bug in a connection's code ends only that connection, and one in the core ends the member."""

import itertools
from contextlib import closing
from random import Random

import pytest

from kvstore.server.main.outside import FATAL_EXIT
from tests.fuzz.injection import points_of, trials
from tests.fuzz.visits import BROKEN, VISITS, WAIT_S, Grpc

pytestmark = pytest.mark.medium

CALLED_BY_THE_CORE = (
    "Call.reply",
    "KVService._get",
    "KVService._read",
    "KVService._read_only_txn.<locals>.start",
    "Http1Protocol._advance",
    "Http1Protocol.finish",
    "UnaryCall.send_response",
    "StreamSender.on_queued",
    "Renewals._renewed",
    "_resolve",
    "_resolve_read",
)


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with trials(tmp_path_factory.mktemp("injection"), "plain") as running:
        yield running


@pytest.mark.parametrize("function", CALLED_BY_THE_CORE)
def test_a_callback_of_the_core_ends_only_its_connection(member, function):
    first = next(point for point in points_of(member) if point[2] == function)
    ways = member.ways[first]
    tries = itertools.product((ways[0], ways[-1]), range(3))
    outcomes = [member.raise_at(first, *way, skips) for way, skips in tries]
    assert any(outcomes)


def test_other_clients_go_on_after_an_exception_at_drawn_points(member):
    random = Random(1)
    outcomes = [member.attempt(point, random) for point in random.sample(points_of(member), 60)]
    assert outcomes.count("not reached") < len(outcomes) / 4


@pytest.mark.parametrize(
    ("function", "defers"),
    [
        ("Proposals.add", False),
        ("ReadQueue.add", False),
        ("FastWrites.begin", False),
        ("FastWrites.begin", True),
        ("ReadQueue.serve", True),
    ],
)
def test_an_exception_of_the_core_ends_the_member_whoever_has_called_it(tmp_path, function, defers):
    with trials(tmp_path, "plain", ["puts_and_gets"]) as running:
        running.order("defer", defers)
        running.order("arm", next(point for point in running.ways if point[2] == function), 0)
        with pytest.raises(BROKEN), closing(Grpc(running.place)) as link:
            VISITS["puts_and_gets"][1](link)
        assert running.member.process.wait(WAIT_S) == FATAL_EXIT
