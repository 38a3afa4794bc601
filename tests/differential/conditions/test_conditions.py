"""The drawn conditions cover their kinds, take effect, and are judged by the stated rule."""

import contextlib
import subprocess
import sys
import time

import pytest

from kvstore.cluster.processes.launch import PROGRAM, START_S, wait_until
from tests.differential.conditions.clients import Clients
from tests.differential.conditions.fleet import Fleet
from tests.differential.conditions.report import has_failed
from tests.differential.conditions.scenario import Condition, Event, Kind, Scenario, Scope, draw
from tests.differential.conditions.slow_disk import SlowDisk, why_unavailable
from tests.differential.conditions.trial import NoEffect, run_trial
from tests.differential.conditions.verdict import Round, Verdict, serving_since
from tests.harness.cluster import Cluster

THREE_SYNCS = """
import os
plain = os.open("file", os.O_WRONLY | os.O_CREAT)
os.pwrite(plain, b"buffered", 0)
os.fsync(plain)
os.fdatasync(plain)
os.pwrite(os.open("file", os.O_WRONLY | os.O_DSYNC), b"durable", 0)
"""


def test_a_seed_repeats_its_scenario_and_the_seeds_cover_all_kinds():
    scenarios = [draw(seed) for seed in range(200)]
    conditions = [condition for scenario in scenarios for condition in scenario.conditions]

    assert scenarios == [draw(seed) for seed in range(200)]
    assert {scenario.founders for scenario in scenarios} == {1, 2, 3, 5}
    assert {scenario.event for scenario in scenarios} == set(Event)
    assert {len(scenario.conditions) for scenario in scenarios} == {1, 2}
    assert {condition.kind for condition in conditions} == set(Kind)
    assert {condition.scope for condition in conditions} == set(Scope)


@pytest.mark.parametrize(
    ("results", "round_s", "event_at", "since"),
    [
        pytest.param("+++", 3, 0, 3, id="a streak"),
        pytest.param("+-+++", 3, 0, 9, id="a streak after a failure"),
        pytest.param("++-++", 6, 0, None, id="too few in a row"),
        pytest.param("++++", 1, 0, None, id="too brief"),
        pytest.param("+++", 3, 1, None, id="begun before the event"),
        pytest.param("---", 3, 0, None, id="only failures"),
    ],
)
def test_a_member_serves_once_its_rounds_succeed_steadily(results, round_s, event_at, since):
    rounds = [
        Round(i * round_s, (i + 1) * round_s, "" if result == "+" else "timed out")
        for i, result in enumerate(results)
    ]

    assert serving_since(rounds, event_at) == since


def test_kvstore_fails_if_it_loses_a_write_or_only_etcd_serves():
    served, down = Verdict(1.0), Verdict(None)

    assert has_failed({"kvstore": down, "etcd": served})
    assert has_failed({"kvstore": Verdict(1.0, missing=["key"]), "etcd": down})
    assert not has_failed({"kvstore": down, "etcd": down})
    assert not has_failed({"kvstore": served, "etcd": down})
    assert not has_failed({"etcd": served})


@pytest.mark.skipif(bool(why_unavailable()), reason=why_unavailable())
def test_a_slow_disk_delays_each_kind_of_sync_but_no_buffered_write(tmp_path):
    command = [sys.executable, "-S", "-c", THREE_SYNCS]
    with contextlib.closing(SlowDisk()) as disk:
        disk.delay_s = 0.05
        began = time.monotonic()

        disk.run(lambda: subprocess.run(command, cwd=tmp_path, check=True, timeout=START_S))

        assert disk.held == 3
        assert time.monotonic() - began >= 3 * disk.delay_s


@pytest.mark.medium
def test_the_clients_notice_a_lost_write(tmp_path):
    with Cluster(1, tmp_path) as cluster:
        cluster.start()
        fleet = Fleet(cluster)
        fleet.acknowledged.add("round/never stored")

        with contextlib.closing(Clients(fleet, START_S)) as clients:
            wait_until(lambda: clients.succeeded_after(0), START_S, "a round succeeds")

    assert clients.missing == {"round/never stored"}


@pytest.mark.long
def test_a_condition_without_an_effect_gets_no_verdict(tmp_path):
    without_peers = Scenario(0, 1, (Condition(Kind.SLOW_LINKS, 1.0, Scope.ALL),), Event.FOUND)

    with pytest.raises(NoEffect):
        run_trial(without_peers, PROGRAM, tmp_path)
