"""What a request is told when the cluster does not answer it: one story each, on virtual time."""

from __future__ import annotations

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
from kvstore.testing.world.node import ELECTION_S, REQUEST_TIMEOUT_S
from kvstore.testing.world.rpc import OK, Exchange
from kvstore.testing.world.surroundings import TICK_S, Surroundings
from kvstore.testing.world.transport import DIAL_S
from tests.harness.story import Story


@pytest.fixture(params=range(3))
def story(request: pytest.FixtureRequest) -> Story:
    return Story(request.param)


def test_an_accepted_write_of_a_lost_leader_times_out_as_indefinite(story: Story) -> None:
    """GEN-10, RFT-06: the leader had logged it, so it may still happen; the code says so."""
    answers = story.put(story.leader)
    story.isolate(story.leader)
    story.until(lambda: bool(answers))
    assert answers[0] == TIMEOUT_DUE_TO_LEADER_FAIL
    assert isinstance(answers[0], Status)
    assert answers[0].code is Code.UNAVAILABLE


def test_a_write_lost_on_its_way_to_a_leader_that_stays_times_out(story: Story) -> None:
    """RFT-06: nothing happened to the leader, so the plain text."""
    follower = story.followers[0]
    story.run(ELECTION_S * 2)
    # Between two looks at the network. If it saw the cut, it would send the write again.
    story.run(1.5 * DIAL_S - story.simulation.loop.now % DIAL_S)
    answers = story.put(follower)
    story.run(0.0)  # it leaves: a member that knows the way to be cut would keep it
    story.simulation.network.cut(follower.id, story.leader.id)
    story.run(0.01)
    story.simulation.network.heal()
    story.until(lambda: bool(answers))
    assert answers == [TIMEOUT]


def test_a_write_never_handed_over_ends_with_the_native_deadline(story: Story) -> None:
    """GEN-11, RFT-22, RFT-23: it waits for a leader for the request time-out, in vain."""
    follower = story.followers[0]
    story.isolate(follower)
    story.until(lambda: not follower.member.raft.leader)
    answers = story.put(follower, b"never")
    story.until(lambda: bool(answers))
    assert isinstance(answers[0], Status)
    assert (answers[0].code, answers[0].message) == (
        Code.DEADLINE_EXCEEDED,
        "context deadline exceeded",
    )
    story.simulation.network.heal()
    story.until(lambda: bool(follower.member.raft.leader))
    story.run(5.0)
    assert [node.store.get(b"never") for node in story.nodes] == [None] * 3


def test_a_write_waits_for_a_leader_that_comes_in_time(story: Story) -> None:
    """RFT-08, RFT-23."""
    follower = story.followers[0]
    story.isolate(follower)
    story.until(lambda: not follower.member.raft.leader)
    answers = story.put(follower)
    story.simulation.network.heal()
    story.until(lambda: bool(answers))
    assert isinstance(answers[0], bytes)


def test_no_request_is_given_up_before_its_time_and_none_long_after(story: Story) -> None:
    """RFT-05."""
    loop = story.simulation.loop
    story.isolate(story.leader)
    write, read, since = story.put(story.leader), story.read(story.leader), loop.now
    story.until(lambda: bool(write))
    assert REQUEST_TIMEOUT_S - 2 * TICK_S <= loop.now - since <= REQUEST_TIMEOUT_S + 3 * TICK_S
    story.until(lambda: bool(read))
    assert loop.now - since <= REQUEST_TIMEOUT_S + 3 * TICK_S


def test_the_default_time_out_is_etcds() -> None:
    """RFT-05: 5 s and two election time-outs of 1 s."""
    assert Limits().request_timeout_s == 5.0 + 2 * Limits().election_s == 7.0


def test_a_read_in_flight_is_asked_again_of_the_next_leader(story: Story) -> None:
    """RFT-04."""
    follower, old = story.followers[0], story.leader
    story.isolate(old)
    answers = story.read(follower)
    story.until(lambda: bool(answers))
    assert answers == [None]
    assert follower.member.raft.leader not in (0, old.id)
    assert follower.member.reads.slow >= 1


def test_a_lost_round_is_sent_again(story: Story) -> None:
    """RFT-03: the same leader answers the second one."""
    follower = story.followers[0]
    story.simulation.network.cut(follower.id, story.leader.id)
    answers = story.read(follower)
    story.run(0.05)
    story.simulation.network.heal()
    story.until(lambda: bool(answers))
    assert answers == [None]
    assert follower.member.reads.slow >= 1


def test_a_read_without_an_answer_times_out(story: Story) -> None:
    """RFT-03: cut in one direction only, so that the leader stays known."""
    follower = story.followers[0]
    story.simulation.network.cut(follower.id, story.leader.id)
    answers = story.read(follower)
    story.until(lambda: bool(answers))
    assert answers == [TIMEOUT]


def test_a_stop_answers_everything_that_waits(story: Story) -> None:
    """RFT-07."""
    story.isolate(story.leader)
    write, read = story.put(story.leader), story.read(story.leader)
    story.leader.member.stop()
    assert (write, read) == ([STOPPED], [STOPPED])
    assert STOPPED.code is Code.UNAVAILABLE
    assert story.read(story.leader) == [STOPPED]
    with pytest.raises(EtcdError) as refused:
        story.put(story.leader)
    assert refused.value.status == STOPPED


def test_a_fresh_cluster_is_at_revision_1(story: Story) -> None:
    """GEN-03, JEP-03."""
    answers = story.read(story.leader)
    story.until(lambda: bool(answers))
    assert [node.store.revision for node in story.nodes] == [1, 1, 1]


def test_calls_that_gather_during_a_pause_are_served_within_the_budget() -> None:
    """They all reach the member in one iteration, and the simulator fails one that is too long."""
    story = Story(0, around=Surroundings(step_s=0.005), members=1)
    loop, member, calls = story.simulation.loop, story.leader, 100
    story.until(lambda: member.serves)
    member.pause(1.0)
    ends: list[Status] = []
    path, put = "/etcdserverpb.KV/Put", PutRequest(key=b"k").SerializeToString()
    for _ in range(calls):
        call = Exchange(loop, member, path, "client", on_message=lambda _: None, on_end=ends.append)
        call.send(put, last=True)
    story.run(0.5)
    # Work of the member's own becomes ready, so that the calls queue up behind it.
    member.enter(lambda: member.aio.call_soon(lambda: None))
    story.until(lambda: len(ends) == calls)
    assert set(ends) == {OK}
