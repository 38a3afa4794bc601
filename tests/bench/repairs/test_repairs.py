"""The drawn repairs cover the grammar, are judged by Raft's rules, and leave a cluster serving."""

import sys

import pytest

from kvstore.cluster.processes.launch import PROGRAM, MemberEnded
from tests.bench.repairs.fleet import Fleet
from tests.bench.repairs.outcome import MemberList, Outcome, Quorum, find_quorum
from tests.bench.repairs.procedure import Action, Role, draw
from tests.bench.repairs.recovery import await_recovery
from tests.bench.repairs.trial import run_trial
from tests.harness.cluster import Cluster
from tests.harness.linux import only_on_linux


def voters(*numbers):
    return MemberList(frozenset(numbers))


def test_a_seed_repeats_its_procedure_and_the_seeds_cover_the_grammar():
    procedures = [draw(seed) for seed in range(200)]
    steps = [step for procedure in procedures for step in procedure.steps]

    assert procedures == [draw(seed) for seed in range(200)]
    assert {procedure.founders for procedure in procedures} == {1, 2, 3, 4, 5}
    assert len({(procedure.strict, procedure.late_founder) for procedure in procedures}) == 4
    assert {step.action for step in steps} == set(Action)
    assert {step.role for step in steps if step.action is Action.REMOVE} == set(Role)


@pytest.mark.parametrize(
    ("lists", "lost", "removed", "fails"),
    [
        pytest.param({0: voters(0, 1, 2, 3)}, {1}, set(), True, id="three of four"),
        pytest.param({0: voters(0, 1, 2, 3)}, {1, 2}, set(), False, id="two of four"),
        pytest.param(
            {0: MemberList(frozenset({0, 1}), frozenset({2}))}, {1}, set(), False, id="a learner"
        ),
        pytest.param({0: voters(0, 1)}, set(), {1}, True, id="a removal that is not known"),
        pytest.param({0: voters(0, 1, 2)}, {2}, {1}, False, id="a removal that ends the quorum"),
        pytest.param({0: voters(0), 1: voters(0, 1, 2)}, {2}, {1}, True, id="a stale list"),
        pytest.param({0: voters(0, 1, 2), 2: voters(0, 1)}, {1}, set(), False, id="disputed"),
        pytest.param({}, {0}, set(), False, id="nobody is left"),
    ],
)
def test_staying_down_is_a_failure_only_if_the_intact_voters_are_a_quorum(
    lists, lost, removed, fails
):
    quorum = find_quorum(lists, lost, removed)

    assert Outcome(recovered=False, quorum=quorum).failed == fails
    assert not Outcome(recovered=True, quorum=quorum).failed


@pytest.mark.parametrize(("size", "may_wait"), [(3, True), (4, False), (5, False)])
def test_only_a_bare_odd_majority_may_wait_for_a_first_start(size, may_wait):
    quorum = find_quorum({0: voters(*range(size))}, lost={1}, removed=set(), new={2})

    assert quorum is (Quorum.FIRST_START if may_wait else Quorum.PRESENT)
    assert Outcome(recovered=False, quorum=quorum).failed


@pytest.mark.medium
def test_a_lost_write_is_a_failure_although_the_cluster_serves(tmp_path):
    with Cluster(1, tmp_path) as cluster:
        cluster.start()
        fleet = Fleet(cluster)
        fleet.acknowledged.add("never stored")

        outcome = await_recovery(fleet, steps=[])

    assert outcome.recovered and outcome.failed
    assert outcome.missing == ["never stored"]


@pytest.mark.medium
def test_a_cluster_that_does_not_start_gets_no_verdict(tmp_path):
    with pytest.raises(MemberEnded):
        run_trial(draw(0), (sys.executable, "-c", "pass"), tmp_path)


@pytest.mark.long
@only_on_linux("a failing disk")
@pytest.mark.parametrize("seed", [1006, 1014])
def test_a_cluster_serves_again_after_a_drawn_repair(seed, tmp_path):
    """A crash after removing one of two voters, and a removal that meets a failing disk."""
    outcome = run_trial(draw(seed), PROGRAM, tmp_path)

    assert outcome.recovered or outcome.advice_worked or outcome.quorum is Quorum.ABSENT, outcome
    assert not outcome.missing
