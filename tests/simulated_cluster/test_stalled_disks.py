"""A leader whose disk hangs hands over unless too many other disks hang as well."""

from dataclasses import replace
from itertools import product

import pytest

from kvstore.testing.simulation.machines.random_config import RandomConfig
from tests.harness.scenario import Scenario
from tests.harness.scenario_leases import renew
from tests.harness.scenario_requests import grant, put

FOREVER_S = 1e6


def stall(scenario, node, seconds=FOREVER_S):
    node.disk.stuck_until = scenario.simulation.loop.now + seconds


@pytest.mark.parametrize(
    ("size", "leader_hangs", "followers"),
    [(n, hangs, k) for n, hangs in product((1, 2, 3, 5), (False, True)) for k in range(n)],
)
def test_reads_and_renewals_go_on_whichever_disks_hang(size, leader_hangs, followers):
    scenario = Scenario(0, members=size, around=RandomConfig(unhurried=True))
    first, term = scenario.leader, scenario.leader.member.raft.term
    grant(scenario, first, 7, 600)
    scenario.run(0.5)
    hanging = [first] * leader_hangs + scenario.followers[:followers]
    for node in hanging:
        stall(scenario, node)

    scenario.put(first)
    scenario.run(3 * first.limits.request_timeout_s)

    [leader] = [node for node in scenario.nodes if node.member.is_leader]
    has_successor = leader_hangs and 2 * len(hanging) < size
    assert leader.member.raft.term == term + has_successor
    assert (leader is not first) == has_successor
    assert {node for node in scenario.nodes if node.member.log_stall.is_stalled} == set(hanging)
    read, renewal = scenario.read(leader), renew(leader, 7)
    scenario.until(lambda: read == [None] and renewal == [600], 1.0)


def test_a_leader_stays_if_its_disk_is_only_the_last_to_recover():
    scenario = Scenario(0)
    leader, term = scenario.leader, scenario.leader.member.raft.term
    timeout_s = leader.limits.request_timeout_s
    for node in scenario.nodes:
        stall(scenario, node, (2.25 if node is leader else 2) * timeout_s)

    scenario.put(leader)
    scenario.run(4 * timeout_s)

    assert put(scenario, leader, b"after")
    assert leader.member.raft.term == term
    assert not leader.member.log_stall.is_stalled


@pytest.mark.parametrize("risk", [None, "its vote is needed", "no PreVote"])
def test_a_leader_whose_disk_alone_is_slow_stays_only_if_an_election_is_a_risk(risk):
    scenario = Scenario(0)
    leader, timeout_s = scenario.leader, scenario.leader.limits.request_timeout_s
    leader.member.raft.config = replace(leader.member.raft.config, pre_vote=risk != "no PreVote")
    if risk == "its vote is needed":
        scenario.leave_behind(scenario.followers[0])
    stall(scenario, leader, 0.8 * timeout_s)

    scenario.put(leader)
    scenario.run(timeout_s)

    assert leader.member.is_leader == bool(risk)


def test_a_voter_that_waits_for_a_snapshot_from_the_hanging_disk_helps_to_elect_a_successor():
    scenario = Scenario(0)
    leader, (behind, successor) = scenario.leader, scenario.followers
    scenario.leave_behind(behind)
    for _ in range(2 * leader.limits.snapshot_count):
        put(scenario, leader, b"k")
    scenario.until(lambda: leader.member.raft.first_index > behind.member.raft.last_index + 1)
    stall(scenario, leader)
    leader.member._snapshots.send = lambda message: None  # it would need a commit of the backend
    scenario.put(leader)
    scenario.simulation.network.heal()

    scenario.until(lambda: successor.member.is_leader)

    assert put(scenario, successor, b"after")
