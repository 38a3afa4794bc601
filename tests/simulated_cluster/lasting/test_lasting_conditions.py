"""Under a condition that lasts, a cluster serves wherever etcd could. See `bounds` for how soon.

To run other seeds: ``LASTING_SEEDS=1000-1299 pytest tests/simulated_cluster/lasting -k drawn``.
"""

import os

import pytest

from kvstore.testing.simulation.machines.loop import Violation
from tests.harness.fixtures import seeds
from tests.simulated_cluster.lasting.cases import HANG_S, Case, draw_case
from tests.simulated_cluster.lasting.run import run

FIRST_SEED, _, LAST_SEED = os.environ.get("LASTING_SEEDS", "6-69").partition("-")


def on_all(severity: float) -> dict[int, float]:
    return dict.fromkeys(range(3), severity)


@pytest.mark.parametrize("seed", seeds(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED), short=2))
def test_a_cluster_keeps_serving_under_drawn_conditions(seed: int) -> None:
    run(draw_case(seed))


def test_a_dead_leader_is_replaced_while_syncs_outlast_the_election_timeout() -> None:
    run(Case(1, "kill leader", sync_s=on_all(1.2), victims=(0,)))


def test_a_leader_whose_disk_hangs_hands_over_to_followers_with_slow_disks() -> None:
    run(Case(1, "none", sync_s=on_all(1.2) | {0: HANG_S}))


@pytest.mark.medium
@pytest.mark.parametrize(("election_s", "round_trip_s"), [(1.0, 0.7), (1.0, 1.3), (5.0, 3.0)])
def test_restarted_members_connect_over_slow_links(election_s: float, round_trip_s: float) -> None:
    run(Case(1, "restart", election_s=election_s, round_trip_s=on_all(round_trip_s)))


@pytest.mark.medium
def test_a_hanging_follower_does_not_keep_a_leader_that_is_cut_off_from_the_working_disks() -> None:
    run(Case(1, "none", size=5, sync_s={1: HANG_S}, cuts=((0, 3), (0, 4))))


@pytest.mark.medium
def test_a_cluster_is_founded_on_slow_disks() -> None:
    run(Case(1, "found", sync_s=on_all(2.0)))


@pytest.mark.medium
def test_a_leader_whose_disk_hangs_hands_over_although_it_reaches_only_one_follower() -> None:
    run(Case(1, "none", sync_s={0: HANG_S}, cuts=((0, 2),)))


@pytest.mark.medium
def test_new_leases_are_renewed_while_the_leaders_syncs_take_almost_the_request_timeout() -> None:
    for seed in range(3):
        run(Case(seed, "none", sync_s={0: 6.8}))


@pytest.mark.medium
def test_a_run_fails_if_the_disks_of_a_majority_hang() -> None:
    with pytest.raises(Violation, match="no write through"):
        run(Case(1, "none", sync_s={1: HANG_S, 2: HANG_S}))


@pytest.mark.medium
def test_a_case_gives_the_same_trace_each_time() -> None:
    case = Case(1, "add", sync_s={1: 0.2}, loss={2: 0.05})
    assert run(case) == run(case)
