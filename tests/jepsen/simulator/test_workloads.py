"""The workloads of `kvstore chaos` run in the simulation, and their checkers judge them there."""

import pytest

from jepsen.simulator.checks import Checks
from jepsen.simulator.clients import CONTENDED
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Outcome, run
from jepsen.workloads import WORKLOADS
from kvstore.server.maintenance.corruption import CorruptionChecker
from kvstore.server.node.member import Member
from kvstore.server.node.reads import ReadDone
from kvstore.testing.simulation.machines.loop import Violation

pytestmark = pytest.mark.medium


def simulate(seed: int, workload: str, clients: int) -> Outcome:
    return run(
        Plan(
            seed,
            members=3,
            clients=clients,
            transactors=0,
            watchers=0,
            workload=workload,
            chaos_s=10.0,
            changes=False,
        )
    )


@pytest.mark.parametrize("workload", WORKLOADS)
def test_every_workload_gets_through_a_simulated_run(workload: str) -> None:
    """JEP-11: under faults, and up to its final reads."""
    assert simulate(3, workload, clients=2).counts[f"{workload} succeeded"] > 5


def test_a_repeated_last_write_is_not_taken_for_the_one_that_a_member_refused() -> None:
    assert run(Plan(100, workload="watchers")).counts["watchers succeeded"]


def test_the_lock_and_election_services_are_judged_in_a_simulated_run():
    plan = Plan(3, members=3, clients=0, transactors=0, watchers=0, contenders=3, chaos_s=6.0)
    counts = run(plan).counts
    for workload in CONTENDED:
        assert counts[f"{workload} succeeded"] > 20
        assert f"history not judged: {workload}" not in counts


@pytest.mark.long
def test_checkers_of_a_workload_end_a_run_by_themselves(monkeypatch: pytest.MonkeyPatch) -> None:
    """The oracle would catch stale reads first, so its check is disabled."""

    def read_at_once(self: Member, done: ReadDone) -> None:
        done(None)

    monkeypatch.setattr(Member, "read_index", read_at_once)
    # The periodic hash check needs the read index too, and would raise a false alarm.
    monkeypatch.setattr(CorruptionChecker, "_blame", lambda self, *found: None)
    monkeypatch.setattr(Checks, "check_revision", lambda self, revision, floor, wrote: None)
    with pytest.raises(Violation, match=r"checker (linearizable|revisions)"):
        simulate(0, "register", clients=8)
