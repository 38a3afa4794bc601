"""Members that run with intact data serve if they are a quorum, also in the middle of a repair."""

import pytest

from jepsen.simulator.outages import KINDS
from kvstore.pb import rpc_pb2
from kvstore.server.identity.admissions import last_logged
from kvstore.server.membership import changes
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.membership.rules import HEALTH_INTERVAL_S
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.random_config import RandomConfig
from tests.harness.scenario import Scenario
from tests.harness.scenario_requests import call, put

NEW, NEXT = 101, 102
either_transport = pytest.mark.parametrize("streams", [False, True])


def cluster(size=3, streams=False):
    return Scenario(0, members=size, around=RandomConfig(streams=streams))


def ask_to_add(scenario, member_id):
    body = changes.encode_add(MemberInfo(member_id, "", (f"http://x{member_id}",)), 1)
    scenario.leader.member.propose_change(Kind.MEMBER_ADD, body, lambda result: None)


def add(scenario, member_id):
    ask_to_add(scenario, member_id)
    scenario.until(lambda: member_id in scenario.leader.cluster.members)
    scenario.run(0.5)


def ask_to_remove(scenario, node):
    body = changes.encode_id(node.id)
    scenario.leader.member.propose_change(Kind.MEMBER_REMOVE, body, lambda result: None)


def fail(scenario, node, kind="is dead"):
    scenario.simulation.operator.outages.fail(node, kind)


def start(scenario, member_id):
    node = scenario.simulation._join(f"x{member_id}", member_id)
    node.start()
    return node


def serves(scenario, node):
    scenario.until(lambda: node.serves, 20.0)
    return put(scenario, node, b"after")


@either_transport
@pytest.mark.parametrize("kind", KINDS)
def test_a_new_voter_helps_to_commit_the_removal_of_a_failed_one(kind, streams):
    scenario = cluster(streams=streams)
    failed = scenario.followers[0]
    add(scenario, NEW)
    fail(scenario, failed, kind)
    ask_to_remove(scenario, failed)
    scenario.run(3.0)
    new = start(scenario, NEW)
    assert serves(scenario, new)
    assert failed.id in new.cluster.removed
    assert not new.parts.identities.own.provisional


@either_transport
@pytest.mark.parametrize("change", ["add", "remove"])
@pytest.mark.parametrize("has_leader", [False, True])
def test_a_change_that_leaves_a_bare_majority_is_committed_with_the_new_voters_claim(
    change, has_leader, streams
):
    """A slow disk must not let the change go first: half a vote would then not be enough."""
    scenario = cluster(streams=streams)
    failed, slow = scenario.followers
    add(scenario, NEW)
    fail(scenario, failed, "has a hanging disk" if has_leader else "is dead")
    ask_to_add(scenario, NEXT) if change == "add" else ask_to_remove(scenario, slow)
    scenario.run(3.0)
    slow.disk.write_s = 0.3
    assert serves(scenario, start(scenario, NEW))


def test_a_new_voter_is_admitted_although_only_one_member_knows_of_it():
    scenario = cluster()
    failed, behind = scenario.followers
    scenario.isolate(behind)
    add(scenario, NEW)
    fail(scenario, failed)
    scenario.run(3.0)
    scenario.simulation.network.heal()
    assert serves(scenario, start(scenario, NEW))


def test_a_leader_logs_a_new_voters_incarnation_at_once_even_during_a_transfer():
    scenario = cluster()
    leader, failed = scenario.leader, scenario.followers[0]
    add(scenario, NEW)
    fail(scenario, failed)
    leader.member.transfer_leadership(failed.id)
    start(scenario, NEW)
    scenario.until(lambda: NEW in leader.member.raft.tracker.provisional, 0.8)
    assert last_logged(leader.parts.identities._view(), NEW)


def test_two_new_voters_make_up_for_one_that_has_failed():
    scenario = cluster()
    add(scenario, NEW), add(scenario, NEXT)
    fail(scenario, scenario.leader)
    start(scenario, NEXT)
    assert serves(scenario, start(scenario, NEW))


@pytest.mark.parametrize("is_needed", [False, True])
def test_a_leader_whose_disk_hangs_makes_way_for_one_that_can_take_a_new_member(is_needed):
    scenario = cluster()
    hanging = scenario.leader
    if is_needed:
        add(scenario, NEW)
    fail(scenario, hanging, "has a hanging disk")
    scenario.put(scenario.followers[0])
    if is_needed:  # nobody could be elected before the new member runs
        scenario.run(5.0)
        assert hanging.member.is_leader
    else:
        scenario.until(lambda: any(node.member.is_leader for node in scenario.followers), 5.0)
        scenario.leader = next(node for node in scenario.followers if node.member.is_leader)
        add(scenario, NEW)
    assert serves(scenario, start(scenario, NEW))
    scenario.until(lambda: not hanging.member.is_leader, 5.0)


@pytest.mark.parametrize("size", [1, 3])
def test_disks_that_are_slow_but_end_their_writes_cause_no_election(size):
    scenario = cluster(size)
    term, timeout_s = scenario.leader.member.raft.term, scenario.leader.limits.request_timeout_s
    for round_ in range(6):
        slow = scenario.nodes[: 1 + round_ % size]
        share = 0.4 if size > 1 and slow == [scenario.leader] else 0.8
        for node in slow:
            node.disk.stuck_until = scenario.simulation.loop.now + share * timeout_s
        scenario.put(scenario.leader, b"%d" % round_)
        scenario.run(0.85 * timeout_s)
    assert (scenario.leader.member.is_leader, scenario.leader.member.raft.term) == (True, term)


@pytest.mark.parametrize("kind", KINDS)
def test_a_first_start_that_would_make_a_bare_majority_waits_and_all_say_why(kind):
    scenario = cluster(2)
    add(scenario, NEW)
    fail(scenario, scenario.followers[0], kind)
    new = start(scenario, NEW)
    scenario.run(20.0)
    advice = scenario.leader.parts.identities.waiting.advice
    assert f"half a vote until the cluster has recorded its first start ({NEW:x})" in advice
    # A member whose disk hangs still answers, and says so in its own log.
    assert (f"does not reach {scenario.followers[0].name}." in advice) != ("hanging" in kind)
    assert "--force-new-cluster" in new.parts.identities.waiting.advice
    scenario.simulation.operator.outages.end()
    assert serves(scenario, new)


@either_transport
@pytest.mark.parametrize("late_s", [0.0, 100.0])
def test_a_removed_leader_that_restarts_votes_however_late_the_other_one_boots(late_s, streams):
    scenario = cluster(2, streams)
    leaving, [staying] = scenario.leader, scenario.followers
    ask_to_remove(scenario, leaving)
    scenario.until(lambda: leaving.id in leaving.cluster.removed)
    staying.crash()
    scenario.until(lambda: leaving.member.durable.index == leaving.member.applied_index)
    leaving.crash()
    leaving.start()
    scenario.run(late_s)
    assert not leaving.serves
    assert "--force-new-cluster" not in leaving.parts.identities.waiting.advice
    staying.start()
    assert serves(scenario, staying)
    scenario.until(lambda: leaving.gone, 5.0)


def test_a_membership_change_catches_up_with_the_leader_once():
    """Each further round would cost a follower two round trips of the caller's timeout."""
    scenario = cluster()
    asked, other = scenario.followers
    scenario.run(2 * HEALTH_INTERVAL_S)
    for method, request in (
        ("MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=["http://x:1"], isLearner=True)),
        ("MemberRemove", rpc_pb2.MemberRemoveRequest(ID=other.id)),
    ):
        rounds = asked.member.reads._context
        responses = call(scenario, asked, f"/etcdserverpb.Cluster/{method}", request)
        scenario.until(responses.__len__)
        assert not responses[0][0].code
        assert asked.member.reads._context == rounds + 1
