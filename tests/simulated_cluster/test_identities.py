"""Simulated members run what ships: identities, introductions and tagged terms."""

from dataclasses import replace

import pytest

from jepsen.simulator.simulator import Simulation
from kvstore.pb.rpc_pb2 import MemberAddRequest
from kvstore.testing.simulation.machines.random_config import RandomConfig
from raft import untagged
from tests.harness.scenario import Scenario, plans
from tests.harness.scenario_requests import call, put

SMALL = ("--seeds=1", "--members=3", "--chaos=2", "--plain", "--no-changes", "--no-files")
IDLE = ("--clients=0", "--transactors=0", "--watchers=0")
either_transport = pytest.mark.parametrize("streams", [False, True])


def finished(*options, streams=False):
    [plan] = plans([*SMALL, *IDLE, *options])
    simulation = Simulation(plan, RandomConfig(streams=streams))
    simulation.run()
    return simulation.checks


def tagged(checks):
    return [term != untagged(term) for term, _, _ in checks.committed[1:]]


@either_transport
def test_a_default_run_has_claims_judged_handshakes_and_only_tagged_terms(streams):
    checks = finished(streams=streams)
    [cluster_incarnation] = {node.parts.identities.cluster_incarnation for node in checks.nodes}
    assert cluster_incarnation
    dir_incarnations = {node.id: node.parts.identities.own.dir_incarnation for node in checks.nodes}
    for node in checks.nodes:
        assert {
            i: info.dir_incarnation for i, info in node.cluster.members.items()
        } == dir_incarnations
    assert checks.counts["introduction refused"] > 0  # until the founders agree
    assert checks.counts["introduction accepted"] > 0
    assert set(tagged(checks)) == {True}


@either_transport
def test_each_restart_records_the_next_claim(streams):
    scenario = Scenario(0, around=RandomConfig(streams=streams))
    node = scenario.followers[0]
    for number in 2, 3:
        scenario.run(0.1)  # the last claim becomes durable
        node.crash()
        node.start()
        scenario.until(lambda: node.serves)
        assert node.cluster.members[node.id].dir_incarnation.number == number


@either_transport
def test_a_directory_of_another_history_gets_no_entries(streams):
    scenario = Scenario(0, around=RandomConfig(streams=streams))
    node = scenario.followers[0]
    revision = put(scenario, node, b"before")
    scenario.run(0.1)
    node.crash()
    own = node.parts.identities.own
    node.identity_file.save(
        replace(own, cluster_incarnation=replace(own.cluster_incarnation, id=1)),
    )
    node.start()
    scenario.run(0.5)
    put(scenario, scenario.leader, b"after")
    scenario.run(1.0)
    refused = scenario.leader.parts.transport.stats.refused(scenario.simulation.loop.now)
    assert refused == [(node.id, "history")]
    assert node.store.revision <= revision
    assert not node.serves


@pytest.mark.parametrize("seed", range(3))
def test_a_second_member_is_admitted_although_a_third_was_added_at_the_same_time(seed):
    scenario = Scenario(seed, members=1, around=RandomConfig(streams=True))
    first = scenario.leader
    scenario.run(6.0)
    for url in "http://x:2380", "http://y:2380":
        call(scenario, first, "/etcdserverpb.Cluster/MemberAdd", MemberAddRequest(peerURLs=[url]))
    scenario.run(3.0)
    [added] = first.cluster.members.keys() - {first.id}
    second = scenario.simulation._join("second", added)
    second.start()
    scenario.until(lambda: second.serves, 20.0)
