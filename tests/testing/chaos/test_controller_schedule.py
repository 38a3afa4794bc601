"""The order of the faults on a controller. `tests/kube` has the real kube-apiserver."""

import pytest

from kvstore.nemesis.catalogue import FAULTS, FOR_CONTROLLERS, KUBERNETES_MIX
from kvstore.nemesis.faults import lagging_caches
from kvstore.testing.chaos import schedule


def closing(*names):
    return [kind.name for kind in schedule.closing(names, FOR_CONTROLLERS)]


def test_a_run_closes_with_lost_answers_and_then_errors():
    assert closing(*KUBERNETES_MIX, "expire-lease") == ["lose-answer", "fail", "fail-write"]


@pytest.mark.parametrize(
    "other", ["compact-watch", "cut-watch", "cut-copy", "kill-copy", "restart-apiserver"]
)
def test_a_run_closes_after_any_fault_that_can_start_a_controller_afresh(other):
    assert closing("fail", other) == ["fail"]


def test_a_run_closes_with_no_fault_that_was_not_asked_for():
    assert closing("compact-watch", "cut-watch") == []


def test_repeated_steps_close_only_where_they_end_like_a_run_on_kubernetes():
    names = ["fail", "compact-watch", "lose-answer", "fail"]
    assert schedule.closing_start(names, FOR_CONTROLLERS) == 2
    assert schedule.closing_start(names[:2], FOR_CONTROLLERS) == 2
    assert schedule.closing_start(names[:2], FAULTS) == 2


def test_written_resources_lag_first_and_the_seed_alone_orders_the_turns():
    watched = [f"kind-{number}" for number in range(10)]
    orders = [lagging_caches.order(watched, {"kind-7"}, seed) for seed in range(30)]
    assert orders == [
        lagging_caches.order(watched[::-1] * 2, {"kind-7"}, seed) for seed in range(30)
    ]
    assert {(order[0], len(order)) for order in orders} == {
        ("kind-7", lagging_caches.MAX_RESOURCES)
    }
    assert set().union(*orders) == set(watched)
