"""What a request is told when the cluster does not answer it: one scenario each, on virtual
time."""

import pytest

from kvstore.api.errors import (
    STOPPED,
    TIMEOUT,
    TIMEOUT_DUE_TO_LEADER_FAIL,
    Code,
    EtcdError,
    Status,
)
from kvstore.pb.rpc_pb2 import PutRequest
from kvstore.server.node.member import Limits
from kvstore.testing.simulation.machines.node import ELECTION_S, REQUEST_TIMEOUT_S
from kvstore.testing.simulation.machines.random_config import TICK_S, RandomConfig
from kvstore.testing.simulation.machines.rpc import OK, Exchange
from kvstore.testing.simulation.machines.transport import DIAL_S
from tests.harness.scenario import Scenario


@pytest.fixture(params=range(3))
def scenario(request: pytest.FixtureRequest) -> Scenario:
    return Scenario(request.param)


def test_an_accepted_write_of_a_lost_leader_times_out_as_indefinite(scenario: Scenario) -> None:
    """GEN-10, RFT-06: the leader had logged it, so it may still happen; the code says so."""
    answers = scenario.put(scenario.leader)
    scenario.isolate(scenario.leader)
    scenario.until(lambda: bool(answers))
    assert answers[0] == TIMEOUT_DUE_TO_LEADER_FAIL
    assert isinstance(answers[0], Status)
    assert answers[0].code is Code.UNAVAILABLE


def test_a_write_lost_on_its_way_to_a_leader_that_stays_times_out(scenario: Scenario) -> None:
    """RFT-06: nothing happened to the leader, so the plain text."""
    follower = scenario.followers[0]
    scenario.run(ELECTION_S * 2)
    # Between two looks at the network. If it saw the cut, it would send the write again.
    scenario.run(1.5 * DIAL_S - scenario.simulation.loop.now % DIAL_S)
    answers = scenario.put(follower)
    scenario.run(0.0)  # it leaves: a member that knows the way to be cut would keep it
    scenario.simulation.network.cut(follower.id, scenario.leader.id)
    scenario.run(0.01)
    scenario.simulation.network.heal()
    scenario.until(lambda: bool(answers))
    assert answers == [TIMEOUT]


def test_a_write_never_handed_over_ends_with_the_native_deadline(scenario: Scenario) -> None:
    """GEN-11, RFT-22, RFT-23: it waits for a leader for the request time-out, in vain."""
    follower = scenario.followers[0]
    scenario.isolate(follower)
    scenario.until(lambda: not follower.member.raft.leader)
    answers = scenario.put(follower, b"never")
    scenario.until(lambda: bool(answers))
    assert isinstance(answers[0], Status)
    assert (answers[0].code, answers[0].message) == (
        Code.DEADLINE_EXCEEDED,
        "context deadline exceeded",
    )
    scenario.simulation.network.heal()
    scenario.until(lambda: bool(follower.member.raft.leader))
    scenario.run(5.0)
    assert [node.store.get(b"never") for node in scenario.nodes] == [None] * 3


def test_a_write_waits_for_a_leader_that_comes_in_time(scenario: Scenario) -> None:
    """RFT-08, RFT-23."""
    follower = scenario.followers[0]
    scenario.isolate(follower)
    scenario.until(lambda: not follower.member.raft.leader)
    answers = scenario.put(follower)
    scenario.simulation.network.heal()
    scenario.until(lambda: bool(answers))
    assert isinstance(answers[0], bytes)


def test_no_request_is_given_up_before_its_time_and_none_long_after(scenario: Scenario) -> None:
    """RFT-05."""
    loop = scenario.simulation.loop
    scenario.isolate(scenario.leader)
    write, read, since = scenario.put(scenario.leader), scenario.read(scenario.leader), loop.now
    scenario.until(lambda: bool(write))
    assert REQUEST_TIMEOUT_S - 2 * TICK_S <= loop.now - since <= REQUEST_TIMEOUT_S + 3 * TICK_S
    scenario.until(lambda: bool(read))
    assert loop.now - since <= REQUEST_TIMEOUT_S + 3 * TICK_S


def test_the_default_time_out_is_etcds() -> None:
    """RFT-05: 5 s and two election time-outs of 1 s."""
    assert Limits().request_timeout_s == 5.0 + 2 * Limits().election_s == 7.0


def test_a_read_in_flight_is_asked_again_of_the_next_leader(scenario: Scenario) -> None:
    """RFT-04."""
    follower, old = scenario.followers[0], scenario.leader
    scenario.isolate(old)
    answers = scenario.read(follower)
    scenario.until(lambda: bool(answers))
    assert answers == [None]
    assert follower.member.raft.leader not in (0, old.id)
    assert follower.member.reads.slow >= 1


def test_a_lost_round_is_sent_again(scenario: Scenario) -> None:
    """RFT-03: the same leader answers the second one."""
    follower = scenario.followers[0]
    scenario.simulation.network.cut(follower.id, scenario.leader.id)
    answers = scenario.read(follower)
    scenario.run(0.05)
    scenario.simulation.network.heal()
    scenario.until(lambda: bool(answers))
    assert answers == [None]
    assert follower.member.reads.slow >= 1


def test_a_read_without_an_answer_times_out(scenario: Scenario) -> None:
    """RFT-03: cut in one direction only, so that the leader stays known."""
    follower = scenario.followers[0]
    scenario.simulation.network.cut(follower.id, scenario.leader.id)
    answers = scenario.read(follower)
    scenario.until(lambda: bool(answers))
    assert answers == [TIMEOUT]


def test_a_stop_answers_everything_that_waits(scenario: Scenario) -> None:
    """RFT-07."""
    scenario.isolate(scenario.leader)
    write, read = scenario.put(scenario.leader), scenario.read(scenario.leader)
    scenario.leader.member.stop()
    assert (write, read) == ([STOPPED], [STOPPED])
    assert STOPPED.code is Code.UNAVAILABLE
    assert scenario.read(scenario.leader) == [STOPPED]
    with pytest.raises(EtcdError) as refused:
        scenario.put(scenario.leader)
    assert refused.value.status == STOPPED


def test_a_fresh_cluster_is_at_revision_1(scenario: Scenario) -> None:
    """GEN-03, JEP-03."""
    answers = scenario.read(scenario.leader)
    scenario.until(lambda: bool(answers))
    assert [node.store.revision for node in scenario.nodes] == [1, 1, 1]


def test_calls_that_gather_during_a_pause_are_served_within_the_budget() -> None:
    """They all reach the member in one iteration, and the simulator fails one that is too long."""
    scenario = Scenario(0, around=RandomConfig(step_s=0.005), members=1)
    loop, member, calls = scenario.simulation.loop, scenario.leader, 100
    scenario.until(lambda: member.serves)
    member.pause(1.0)
    ends: list[Status] = []
    path, put = "/etcdserverpb.KV/Put", PutRequest(key=b"k").SerializeToString()
    for _ in range(calls):
        call = Exchange(loop, member, path, "client", on_message=lambda _: None, on_end=ends.append)
        call.send(put, last=True)
    scenario.run(0.5)
    # Work of the member's own becomes ready, so that the calls queue up behind it.
    member.enter(lambda: member.aio.call_soon(lambda: None))
    scenario.until(lambda: len(ends) == calls)
    assert set(ends) == {OK}
