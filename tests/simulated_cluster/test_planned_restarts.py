"""Members that are stopped as they should be, one after the other, while clients write."""

import pytest

from jepsen.simulator.calls import unary
from kvstore.api.errors import STOPPED, Code, Status
from kvstore.pb import rpc_pb2
from kvstore.server.main.process import RECONNECT_S
from kvstore.server.node.proposals import Result
from kvstore.testing.simulation.machines.node import ELECTION_S, Node
from kvstore.testing.simulation.machines.random_config import RandomConfig
from kvstore.testing.simulation.machines.rpc import OK, REFUSED, Exchange
from tests.harness.sampling import rest_long
from tests.harness.scenario import Scenario

PAUSE_S = 0.01
"""Between two requests: less than one takes, so that one is always in flight."""


@pytest.fixture(params=rest_long(range(3)))
def scenario(request: pytest.FixtureRequest) -> Scenario:
    return Scenario(request.param, around=RandomConfig(streams=True, distance_s=0.005))


def restart(scenario: Scenario, node: Node) -> list[Result]:
    """Stop a member and start it again, and write through the others meanwhile."""
    ended: list[float] = []
    answers: list[list[Result]] = []
    others = [other for other in scenario.nodes if other is not node]

    def write() -> None:
        answers.append(scenario.put(others[len(answers) % 2], b"%s %d" % (key, len(answers))))
        scenario.run(PAUSE_S)

    key = f"{node.name} {scenario.simulation.loop.now}".encode()
    write()
    node.terminate(lambda: ended.append(scenario.simulation.loop.now))
    while not ended or scenario.simulation.loop.now < ended[0] + ELECTION_S:
        write()
    node.start()
    scenario.until(lambda: all(answers) and node.serves)
    return [answer for [answer] in answers]


@pytest.mark.long
def test_no_write_fails_while_members_are_restarted_one_by_one(scenario: Scenario) -> None:
    """MNT-30, RFT-07: `Node.terminate` checks that a member has answered and stored everything."""
    for node in (scenario.leader, *scenario.followers):
        open_call = scenario.put(node, f"open {node.name}".encode())
        answers = restart(scenario, node)
        assert open_call
        assert answers
        assert [answer for answer in answers if isinstance(answer, Status)] == []


def calls_until_the_end(scenario: Scenario, node: Node, path: str, request: bytes) -> list[Status]:
    """Stop a member, and call it until it has stopped. Return all statuses."""
    loop, statuses, ended = scenario.simulation.loop, [], []
    node.terminate(lambda: ended.append(loop.now))
    count = 0
    while not ended:
        unary(loop, node, path, "client", request, lambda status, _: statuses.append(status))
        count += 1
        scenario.run(PAUSE_S)
    scenario.until(lambda: len(statuses) == count)
    return statuses


PUT = ("/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"k").SerializeToString())
GET = ("/etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"k").SerializeToString())


@pytest.mark.medium
@pytest.mark.parametrize("call", rest_long([PUT, GET]), ids=["put", "get"])
def test_a_stopping_member_finishes_all_calls_that_it_has_taken(
    scenario: Scenario, call: tuple[str, bytes]
) -> None:
    """RFT-07: gRPC repeats those that it refuses, but none that failed."""
    for node in (scenario.leader, *scenario.followers):
        statuses = calls_until_the_end(scenario, node, *call)
        node.start()
        scenario.until(lambda node=node: node.serves)
        assert OK in statuses
        assert {status for status in statuses if status != OK} <= {
            Status(Code.UNAVAILABLE, REFUSED)
        }


def test_a_call_that_cannot_end_is_answered_before_the_member_stops(scenario: Scenario) -> None:
    """RFT-07, GEN-10: DRAIN_S; there is no majority."""
    loop, node, answers = scenario.simulation.loop, scenario.followers[0], []
    scenario.isolate(node)
    scenario.run(ELECTION_S * 3)
    unary(loop, node, *PUT[:1], "client", PUT[1], lambda status, _: answers.append(status))
    scenario.run(0.1)
    node.terminate(lambda: None)
    scenario.until(lambda: bool(answers))
    assert answers[0] != OK


def test_a_watch_ends_only_when_the_port_is_closed(scenario: Scenario) -> None:
    """RFT-07: else its client would open it here again."""
    node, ends = scenario.followers[0], []
    watch = Exchange(
        scenario.simulation.loop,
        node,
        "/etcdserverpb.Watch/Watch",
        "client",
        on_message=lambda message: None,
        on_end=lambda status: ends.append((status, node.serves)),
    )
    create = rpc_pb2.WatchCreateRequest(key=b"k")
    watch.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
    scenario.run(0.1)
    node.terminate(lambda: None)
    scenario.until(lambda: bool(ends))
    assert ends == [(STOPPED, False)]


def test_a_member_serves_until_clients_are_back_on_the_one_restarted_before_it(
    scenario: Scenario,
) -> None:
    """RECONNECT_S."""
    loop = scenario.simulation.loop
    first, second = scenario.followers
    ended: list[float] = []
    first.terminate(lambda: ended.append(loop.now))
    scenario.until(lambda: bool(ended))
    first.start()
    scenario.until(lambda: first.id in second.parts.transport.stats.connected and first.serves)
    connected = second.parts.transport.stats.connected[first.id]
    second.terminate(lambda: None)
    scenario.until(lambda: not second.serves)
    assert loop.now >= connected + RECONNECT_S


def test_a_leader_hands_over_before_it_waits_for_clients_to_reconnect(scenario: Scenario) -> None:
    """MNT-30."""
    loop, leader, (restarted, other) = scenario.simulation.loop, scenario.leader, scenario.followers
    connected, ended = leader.parts.transport.stats.connected, []
    restarted.terminate(lambda: ended.append(loop.now))
    scenario.until(lambda: bool(ended))
    restarted.start()
    scenario.until(lambda: restarted.id in connected and restarted.serves)
    clients_are_back = connected[restarted.id] + RECONNECT_S

    leader.terminate(lambda: None)

    scenario.until(lambda: other.parts.member.is_leader)
    assert loop.now < clients_are_back
    scenario.until(lambda: not leader.serves)
    assert loop.now >= clients_are_back
