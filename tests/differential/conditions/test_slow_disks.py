"""Real members of kvstore keep or elect a leader while their disks are slow or hang."""

import contextlib
import http.client
import json
import math
import subprocess
import sys
import time

import grpc
import pytest

from kvstore.cluster.processes.launch import PROGRAM, wait_until
from tests.differential.conditions.cluster import ImpairedCluster
from tests.differential.conditions.fleet import Fleet
from tests.differential.conditions.scenario import Condition, Event, Kind, Scenario, Scope
from tests.differential.conditions.slow_disk import why_unavailable
from tests.differential.conditions.trial import POLL_S, run_trial
from tests.differential.conditions.verdict import BOUND_S

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(bool(why_unavailable()), reason=why_unavailable()),
]

UNFORKED = ("env", *PROGRAM)
"""The tests' launcher would fork PROGRAM from a process that lacks the slow disk's filter."""
STALL_S = 15.0
"""Outlasts the 7 s after which a disk counts as hung, and several election timeouts after that."""


def slow_syncs(delay_s, scope, event=Event.NONE):
    return Scenario(0, 3, (Condition(Kind.SLOW_SYNCS, delay_s, scope),), event)


@contextlib.contextmanager
def hanging_disks(scope, directory):
    """Yield a cluster and the member that led it when the disks began to hang."""
    with ImpairedCluster(slow_syncs(math.inf, scope), directory, UNFORKED) as cluster:
        for number in cluster.numbers:
            cluster.launch(number)
        cluster.wait_ready()
        for number in cluster.numbers:
            cluster.client(number).put(b"key", b"value")
        leader = cluster.leader()
        cluster.begin_conditions(leader)
        yield cluster, leader


def test_writes_resume_after_the_leader_dies_while_syncs_outlast_the_election_timeout(tmp_path):
    verdict = run_trial(slow_syncs(1.2, Scope.ALL, Event.KILL_LEADER), UNFORKED, tmp_path)

    assert verdict.recovered, verdict.notes
    assert not verdict.missing


def test_the_leader_stays_and_linearizable_reads_go_on_while_all_disks_hang(tmp_path):
    with hanging_disks(Scope.ALL, tmp_path) as (cluster, leader):
        client = cluster.client(leader)
        term = client.status().raftTerm
        end = time.monotonic() + STALL_S

        while time.monotonic() < end:
            with pytest.raises(grpc.RpcError):
                client.put(b"key", b"never durable", timeout=1.0)
            assert client.get(b"key").kvs[0].value == b"value"

        assert (cluster.leader(), client.status().raftTerm) == (leader, term)
        endpoint = cluster.members[leader].endpoint
        with contextlib.closing(http.client.HTTPConnection(endpoint, timeout=BOUND_S)) as health:
            health.request("GET", "/health")
            assert json.load(health.getresponse())["reason"] == "LOG WRITE STALLED"
        command = [sys.executable, "-m", "kvstore", "status", f"--endpoints={endpoint}"]
        status = subprocess.run(command, capture_output=True, text=True, check=False)
        assert status.returncode == 1 and "A write of the log hangs" in status.stdout


def test_a_leader_whose_disk_alone_hangs_hands_over(tmp_path):
    with hanging_disks(Scope.LEADER, tmp_path) as (cluster, leader):
        fleet, follower = Fleet(cluster), cluster.ranked(leader)[1]

        def writes_under_another_leader():
            is_replaced = cluster.leader_now() not in (None, leader)
            return fleet.put(follower, "during the hang") and is_replaced

        wait_until(writes_under_another_leader, BOUND_S, "another member leads", POLL_S)

        assert cluster.client(follower).get(b"key").kvs[0].value == b"value"
