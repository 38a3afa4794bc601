"""Watch streams whose clients ask for much and read little, on virtual time."""

from itertools import pairwise

import pytest

from kvstore.pb import election_pb2, rpc_pb2
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.random_config import RandomConfig
from kvstore.testing.simulation.machines.rpc import Exchange
from tests.harness.scenario import Scenario

PATH = "/etcdserverpb.Watch/Watch"
WATCHES = 500
PROGRESS_S = 1.0
"""The interval of periodic progress on simulated members."""


@pytest.fixture
def scenario() -> Scenario:
    return Scenario(1)


def test_a_client_that_creates_watches_and_reads_nothing_is_stopped(scenario: Scenario) -> None:
    """WCH-01, WCH-47: its requests wait on the way; all are answered when it reads."""
    node, created = scenario.leader, list[int]()

    def answered(message: bytes) -> None:
        response = rpc_pb2.WatchResponse.FromString(message)
        assert response.created
        created.append(response.watch_id)

    loop = scenario.simulation.loop
    stream = Exchange(loop, node, PATH, "client", on_message=answered, on_end=lambda _: None)
    stream.read_slowly()
    request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k"))
    for _ in range(WATCHES):
        stream.send(request.SerializeToString())
        scenario.run(0.01)
    assert node.parts.router.methods[PATH].received < WATCHES / 10
    while len(created) < WATCHES:
        stream.read_next()
        scenario.run(0.01)
    assert created == list(range(WATCHES))


def test_a_short_history_needs_no_catching_up(scenario: Scenario) -> None:
    loop, node, messages = scenario.simulation.loop, scenario.leader, list[bytes]()
    scenario.put(node)
    scenario.run(1.0)
    node.parts.hub.on_behind = lambda: None
    stream = Exchange(loop, node, PATH, "client", on_message=messages.append, on_end=lambda _: None)
    create = rpc_pb2.WatchCreateRequest(key=b"k", start_revision=1)
    stream.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
    scenario.run(1.0)
    reply, past = map(rpc_pb2.WatchResponse.FromString, messages)
    assert (reply.created, len(past.events)) == (True, 1)


def test_progress_comes_at_its_interval_and_not_at_the_next_heartbeat() -> None:
    """WCH-33: here a heartbeat takes as long as the interval."""
    scenario = Scenario(1, around=RandomConfig(tick_s=PROGRESS_S))
    loop, times = scenario.simulation.loop, list[float]()
    scenario.run(PROGRESS_S / 2)
    stream = Exchange(
        loop,
        scenario.leader,
        PATH,
        "client",
        on_message=lambda _: times.append(loop.now),
        on_end=lambda _: None,
    )
    create = rpc_pb2.WatchCreateRequest(key=b"k", progress_notify=True)
    stream.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
    scenario.run(10 * PROGRESS_S)
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps == pytest.approx([1.05 * PROGRESS_S] * 9, abs=0.08 * PROGRESS_S)


def test_proclamations_that_wait_for_an_observer_keep_their_own_revisions(
    scenario: Scenario,
) -> None:
    """CON-13: no header is ahead of a proclamation that is still to come."""
    loop, node, messages = scenario.simulation.loop, scenario.leader, list[bytes]()

    def proclaim(number: int) -> None:
        put = rpc_pb2.PutRequest(key=b"election/1", value=b"%d" % number)
        node.member.propose(Kind.PUT, put.SerializeToString(), lambda _: None)

    proclaim(0)
    scenario.run(1.0)
    path = "/v3electionpb.Election/Observe"
    stream = Exchange(loop, node, path, "client", on_message=messages.append, on_end=lambda _: None)
    stream.send(election_pb2.LeaderRequest(name=b"election").SerializeToString(), last=True)
    scenario.until(lambda: len(messages) == 1)
    for number in range(1, 11):
        proclaim(number)
    scenario.until(lambda: len(messages) == 11)
    for response in map(election_pb2.LeaderResponse.FromString, messages):
        assert response.header.revision == response.kv.mod_revision
