"""Leases across changes of leader, one scenario each, on virtual time."""

import pytest

from kvstore.api.errors import Status
from kvstore.pb import rpc_pb2
from kvstore.server.lease import encoding
from kvstore.server.lease.lessor import SPREAD_MIN_LEASES, SPREAD_PER_SECOND, Lessor
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.node import ELECTION_S, Node
from kvstore.testing.simulation.machines.outside import CHECKPOINT_INTERVAL_S
from kvstore.testing.simulation.machines.random_config import TICK_S
from tests.harness.scenario import Scenario
from tests.harness.scenario_leases import LONG_S, MIN_TTL_S, grant, renew, revoke


@pytest.fixture(params=range(3))
def scenario(request: pytest.FixtureRequest) -> Scenario:
    return Scenario(request.param)


def renewed(scenario: Scenario, node: Node, lease_id: int) -> int:
    answers = renew(node, lease_id)
    scenario.until(lambda: bool(answers))
    assert isinstance(answers[0], int)
    return answers[0]


def fail_over(scenario: Scenario) -> Node:
    """Crash the leader; return the next one, once it ends leases."""
    scenario.leader.crash()
    scenario.until(lambda: any(node.lessor.is_primary for node in scenario.followers))
    return next(node for node in scenario.followers if node.lessor.is_primary)


def left(scenario: Scenario, node: Node, lease_id: int) -> float:
    return node.lessor._get(lease_id).expiry - scenario.simulation.loop.now


# Checkpoints.


def test_a_new_leader_counts_from_the_last_checkpoint(scenario: Scenario) -> None:
    """LSE-24: at most one interval is given away, not the whole TTL."""
    grant(scenario, 1)
    scenario.run(10 * CHECKPOINT_INTERVAL_S)
    before = left(scenario, scenario.leader, 1)
    assert before < LONG_S - 9 * CHECKPOINT_INTERVAL_S
    after = left(scenario, fail_over(scenario), 1)
    assert before - 3 * ELECTION_S < after <= before + CHECKPOINT_INTERVAL_S + ELECTION_S + 1


def test_a_renewal_takes_the_checkpoint_back_before_it_is_acknowledged(scenario: Scenario) -> None:
    """LSE-24, LSE-21: the next leader gives it no less than the renewal promised."""
    grant(scenario, 1)
    scenario.run(10 * CHECKPOINT_INTERVAL_S)
    assert scenario.leader.lessor.is_checkpointed(1)
    assert renewed(scenario, scenario.leader, 1) == LONG_S
    end = scenario.simulation.loop.now + LONG_S
    successor = fail_over(scenario)
    assert successor.lessor._get(1).expiry >= end


def test_a_checkpoint_on_its_way_holds_a_renewal_up_until_it_is_taken_back(
    scenario: Scenario,
) -> None:
    """LSE-24: it is in the leader's log already, though nobody has applied it."""
    grant(scenario, 1)
    leader = scenario.leader
    # The first checkpoint comes after a whole second, and a leader without followers steps down.
    scenario.run(1.0 - 3 * TICK_S)
    for follower in scenario.followers:
        scenario.simulation.network.cut(leader.id, follower.id)
    scenario.until(lambda: leader.lessor._get(1).handed_out > 0, 2 * ELECTION_S)
    assert leader.lessor._get(1).remaining_s == 0
    answers = renew(leader, 1)
    scenario.simulation.network.heal()
    scenario.until(lambda: bool(answers))
    if answers[0] == LONG_S:  # else leadership was lost, and nothing was promised
        end = scenario.simulation.loop.now + LONG_S
        assert not leader.lessor.is_checkpointed(1)
        assert fail_over(scenario).lessor._get(1).expiry >= end


def test_the_scenario_would_tell_if_renewals_left_checkpoints_standing(
    scenario: Scenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LSE-24: shown on a broken build."""
    grant(scenario, 1)
    scenario.run(10 * CHECKPOINT_INTERVAL_S)
    monkeypatch.setattr(Lessor, "is_checkpointed", lambda self, lease_id: False)
    assert renewed(scenario, scenario.leader, 1) == LONG_S
    end = scenario.simulation.loop.now + LONG_S
    assert fail_over(scenario).lessor._get(1).expiry < end


def test_a_checkpoint_of_a_lease_revoked_meanwhile_is_passed_over(scenario: Scenario) -> None:
    """LSE-24: on every member alike."""
    grant(scenario, 2)
    answers: list[Result] = []
    index = scenario.leader.lessor.grant_of(2)
    body = encoding.encode_checkpoints([(1, index, 5), (2, index, 7)])
    scenario.leader.member.propose(Kind.LEASE_CHECKPOINT, body, answers.append)
    scenario.until(lambda: all(2 in node.lessor.ids() for node in scenario.nodes))
    scenario.until(lambda: all(node.lessor._get(2).remaining_s == 7 for node in scenario.nodes))
    assert isinstance(answers[0], bytes)


def test_a_checkpoint_leaves_a_lease_granted_anew_its_full_ttl(scenario: Scenario) -> None:
    """LSE-24, LSE-21: it was on its way when the client ended one lease and took the next."""
    grant(scenario, 1)
    scenario.run(CHECKPOINT_INTERVAL_S + TICK_S)
    leader = scenario.leader
    due = [(1, leader.lessor.grant_of(1), 3)]
    revoke(scenario, 1)
    grant(scenario, 1)
    leader.member.propose_as_leader(Kind.LEASE_CHECKPOINT, encoding.encode_checkpoints(due))
    scenario.run(2 * TICK_S)
    assert left(scenario, fail_over(scenario), 1) > LONG_S - CHECKPOINT_INTERVAL_S


# Expiry.


def test_the_expiry_of_a_lease_spares_the_next_one_of_its_id(scenario: Scenario) -> None:
    """LSE-20: the leader has decided, and its client is faster than its decision."""
    grant(scenario, 1, ttl=MIN_TTL_S)
    leader = scenario.leader
    scenario.until(lambda: leader.lessor._get(1).expiry <= scenario.simulation.loop.now)
    for node in scenario.nodes:
        node.disk.write_s = TICK_S / 2  # the confirmation needs no disk, so it comes first
    leader.member.tick(scenario.simulation.loop.now)
    leader.lease_keeper.tick()
    revoke(scenario, 1)
    grant(scenario, 1)
    scenario.run(2 * ELECTION_S)
    assert leader.lease_keeper.expired == 1
    assert all(node.lessor.exists(1) for node in scenario.nodes)


# Changes of leader.


def test_a_new_leader_gives_every_lease_its_ttl_and_an_election_timeout(scenario: Scenario) -> None:
    """LSE-21: once it has applied its own first entry."""
    grant(scenario, 1, ttl=30)
    old = scenario.leader
    successor = fail_over(scenario)
    assert successor.member.applied_term == successor.member.raft.term > old.member.raft.term
    assert left(scenario, successor, 1) == pytest.approx(30 + ELECTION_S, abs=2 * TICK_S)


def test_many_leases_are_spread_out_by_a_new_leader(scenario: Scenario) -> None:
    """LSE-22."""
    answers: list[Result] = []
    for lease_id in range(1, SPREAD_MIN_LEASES + 1):
        body = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=30).SerializeToString()
        scenario.leader.member.propose(Kind.LEASE_GRANT, body, answers.append)
    scenario.until(lambda: len(answers) == SPREAD_MIN_LEASES)
    successor = fail_over(scenario)
    ends = sorted(successor.lessor._get(lease_id).expiry for lease_id in successor.lessor.ids())
    assert ends[0] >= scenario.simulation.loop.now + 30
    for first, later in zip(ends, ends[SPREAD_PER_SECOND:], strict=False):
        assert later - first > 0.99


def test_a_leader_that_lost_touch_neither_renews_nor_expires(scenario: Scenario) -> None:
    """LSE-09, JEP-15: it cannot confirm its leadership any more, whatever its clock says."""
    grant(scenario, 1, ttl=MIN_TTL_S)
    old = scenario.leader
    scenario.isolate(old)
    answers = renew(old, 1)
    scenario.run(2 * MIN_TTL_S + 5 * ELECTION_S)
    assert isinstance(answers[0], Status)
    assert old.lease_keeper.expired == 0
    assert old.lessor.exists(1)
    scenario.simulation.network.heal()
    scenario.until(lambda: not any(node.lessor.exists(1) for node in scenario.nodes))


def test_a_grant_just_acknowledged_is_never_unknown_to_the_next_leader(scenario: Scenario) -> None:
    """LSE-10: everything committed is applied before a lease is looked at."""
    grant(scenario, 1)
    scenario.leader.crash()
    scenario.until(lambda: any(node.member.is_leader for node in scenario.followers))
    successor = next(node for node in scenario.followers if node.member.is_leader)
    answers = renew(successor, 1)
    scenario.until(lambda: bool(answers))
    assert answers[0] == LONG_S or isinstance(answers[0], Status)


def test_a_renewal_that_comes_too_late_is_told_so_when_the_lease_is_gone(
    scenario: Scenario,
) -> None:
    """LSE-11: past its end a lease is not revived, though its revocation is still on its way."""
    grant(scenario, 1, ttl=MIN_TTL_S)
    lessor = scenario.leader.lessor
    scenario.until(lambda: lessor._get(1).expiry <= scenario.simulation.loop.now)
    assert renewed(scenario, scenario.leader, 1) <= 0
    scenario.until(lambda: not lessor.exists(1))
    assert renewed(scenario, scenario.leader, 1) == 0
