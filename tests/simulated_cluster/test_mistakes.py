"""No mistake of an operator forks a cluster or loses a write, and runs do make those mistakes."""

import os
import subprocess
import sys
import threading
from collections import Counter

import pytest

from jepsen.simulator import cli
from jepsen.simulator.operator_errors.refusals import REFUSALS
from jepsen.simulator.operator_errors.run import DRAWN_APART, MISTAKES
from jepsen.simulator.plan import Plan


def run(seed: int, only: str = "") -> Counter[str]:
    """Run a seed, or one mistake of a kind on three members. Return what happened."""
    plan = Plan(seed, mistakes=True)
    if only:
        without = frozenset(MISTAKES) - {only}
        plan = Plan(seed, members=3, without=without, skip=frozenset({2, 3}), mistakes=True)
    with cli.batch_mode():
        ran = cli.run_one(plan)
    assert not ran.failure, ran.failure
    return Counter(ran.outcome.counts)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(2))
def test_a_run_keeps_its_promises_and_leaves_no_thread_behind(seed: int) -> None:
    threads = set(threading.enumerate())
    counts = run(seed)
    assert counts["write acknowledged"]
    assert counts["read checked"]
    assert set(threading.enumerate()) <= threads


@pytest.mark.medium
def test_a_seed_gives_the_same_trace_in_another_process(capsys) -> None:
    words = Plan(2, mistakes=True).command().split()[1:]
    assert cli.main([*words[3:], "--hash"]) == 0
    other = subprocess.run(
        [sys.executable, *words, "--hash"],
        env={**os.environ, "PYTHONHASHSEED": "7"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert other.stdout == capsys.readouterr().out != ""


def test_replacing_adds_no_member_to_a_cluster_that_its_initial_cluster_contradicts() -> None:
    assert run(4, "wrong-endpoint")["refused: contradicting --initial-cluster"]


def test_an_original_elects_nobody_once_the_incarnation_of_its_clone_is_committed() -> None:
    assert run(3, "original-returns")["id went to the second directory"]


def test_a_follower_with_an_overwritten_incarnation_accepts_the_original_as_leader() -> None:
    assert run(3, "copy-elsewhere")["refused: claim not committed"]


def test_a_mistake_that_is_drawn_apart_changes_no_run_that_leaves_it_out(monkeypatch) -> None:
    before = run(0, "join")
    monkeypatch.setitem(MISTAKES, "new", MISTAKES["restore"])
    monkeypatch.setattr("jepsen.simulator.operator_errors.run.DRAWN_APART", (*DRAWN_APART, "new"))
    assert run(0, "join") == before


@pytest.mark.long
def test_every_mistake_is_made_and_every_refusal_is_reached() -> None:
    counts = sum((run(seed, kind) for kind in MISTAKES for seed in range(4)), Counter[str]())
    for seed in range(4, 20):  # only some rollbacks fork the log
        if not counts["refused: another branch"]:
            counts += run(seed, "any-rollback")
    expected = {
        *(f"mistake: {kind}" for kind in MISTAKES),
        *(f"refused: {name}" for name in REFUSALS),
        *(f"fault: {fault}" for fault in ("kill", "pause", "partition")),
        "start killed at a step",
        "learner promoted",
        "id went to the second directory",
    }
    assert expected - counts.keys() == set()
