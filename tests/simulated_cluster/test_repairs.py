"""Members that run with intact data serve if they are a quorum, also in the middle of a repair."""

import pytest

from jepsen.sim.outages import KINDS
from kvstore.server.members import changes
from kvstore.server.members.cluster import MemberInfo
from kvstore.server.node.request import Kind
from kvstore.testing.world.surroundings import Surroundings
from tests.harness.stories import put
from tests.harness.story import Story

NEW, NEXT = 101, 102
either_transport = pytest.mark.parametrize("streams", [False, True])


def cluster(size=3, streams=False):
    return Story(0, members=size, around=Surroundings(streams=streams))


def ask_to_add(story, member_id):
    body = changes.encode_add(MemberInfo(member_id, "", (f"http://x{member_id}",)), 1)
    story.leader.member.propose_change(Kind.MEMBER_ADD, body, lambda result: None)


def add(story, member_id):
    ask_to_add(story, member_id)
    story.until(lambda: member_id in story.leader.cluster.members)
    story.run(0.5)


def ask_to_remove(story, node):
    body = changes.encode_id(node.id)
    story.leader.member.propose_change(Kind.MEMBER_REMOVE, body, lambda result: None)


def fail(story, node, kind="is dead"):
    story.simulation.operator.outages.fail(node, kind)


def start(story, member_id):
    node = story.simulation._join(f"x{member_id}", member_id)
    node.start()
    return node


def serves(story, node):
    story.until(lambda: node.serves, 20.0)
    return put(story, node, b"after")


@either_transport
@pytest.mark.parametrize("kind", KINDS)
def test_a_new_voter_helps_to_commit_the_removal_of_a_failed_one(kind, streams):
    story = cluster(streams=streams)
    failed = story.followers[0]
    add(story, NEW)
    fail(story, failed, kind)
    ask_to_remove(story, failed)
    story.run(3.0)
    new = start(story, NEW)
    assert serves(story, new)
    assert failed.id in new.cluster.removed
    assert not new.parts.identities.own.provisional


@either_transport
@pytest.mark.parametrize("change", ["add", "remove"])
@pytest.mark.parametrize("has_leader", [False, True])
def test_a_change_that_leaves_a_bare_majority_is_committed_with_the_new_voters_claim(
    change, has_leader, streams
):
    """A slow disk must not let the change go first: half a vote would then not be enough."""
    story = cluster(streams=streams)
    failed, slow = story.followers
    add(story, NEW)
    fail(story, failed, "has a hanging disk" if has_leader else "is dead")
    ask_to_add(story, NEXT) if change == "add" else ask_to_remove(story, slow)
    story.run(3.0)
    slow.disk.write_s = 0.3
    assert serves(story, start(story, NEW))


def test_a_new_voter_is_admitted_although_only_one_member_knows_of_it():
    story = cluster()
    failed, behind = story.followers
    story.isolate(behind)
    add(story, NEW)
    fail(story, failed)
    story.run(3.0)
    story.simulation.network.heal()
    assert serves(story, start(story, NEW))


def test_two_new_voters_make_up_for_one_that_has_failed():
    story = cluster()
    add(story, NEW), add(story, NEXT)
    fail(story, story.leader)
    start(story, NEXT)
    assert serves(story, start(story, NEW))


@pytest.mark.parametrize("is_needed", [False, True])
def test_a_leader_whose_disk_hangs_makes_way_for_one_that_can_take_a_new_member(is_needed):
    story = cluster()
    hanging = story.leader
    if is_needed:
        add(story, NEW)
    fail(story, hanging, "has a hanging disk")
    story.put(story.followers[0])
    story.until(lambda: not hanging.member.is_leader, 5.0)
    if not is_needed:
        story.until(lambda: any(node.member.is_leader for node in story.followers), 5.0)
        story.leader = next(node for node in story.followers if node.member.is_leader)
        add(story, NEW)
    assert serves(story, start(story, NEW))


@pytest.mark.parametrize("size", [1, 3])
def test_disks_that_are_slow_but_end_their_writes_cause_no_election(size):
    story = cluster(size)
    term, timeout_s = story.leader.member.raft.term, story.leader.limits.request_timeout_s
    for round_ in range(6):
        for node in story.nodes[: 1 + round_ % size]:
            node.disk.stuck_until = story.simulation.loop.now + 0.8 * timeout_s
        story.put(story.leader, b"%d" % round_)
        story.run(0.85 * timeout_s)
    assert (story.leader.member.is_leader, story.leader.member.raft.term) == (True, term)


@pytest.mark.parametrize("kind", KINDS)
def test_a_first_start_that_would_make_a_bare_majority_waits_and_all_say_why(kind):
    story = cluster(2)
    add(story, NEW)
    fail(story, story.followers[0], kind)
    new = start(story, NEW)
    story.run(20.0)
    advice = story.leader.parts.identities.waiting.advice
    assert f"half a vote until the cluster has recorded its first start ({NEW:x})" in advice
    # A member whose disk hangs still answers, and says so in its own log.
    assert (f"does not reach {story.followers[0].name}." in advice) != ("hanging" in kind)
    assert "--force-new-cluster" in new.parts.identities.waiting.advice
    story.simulation.operator.outages.end()
    assert serves(story, new)


@either_transport
@pytest.mark.parametrize("late_s", [0.0, 100.0])
def test_a_removed_leader_that_restarts_votes_however_late_the_other_one_boots(late_s, streams):
    story = cluster(2, streams)
    leaving, [staying] = story.leader, story.followers
    ask_to_remove(story, leaving)
    story.until(lambda: leaving.id in leaving.cluster.removed)
    staying.crash()
    story.until(lambda: leaving.member.durable.index == leaving.member.applied_index)
    leaving.crash()
    leaving.start()
    story.run(late_s)
    assert not leaving.serves
    assert "--force-new-cluster" not in leaving.parts.identities.waiting.advice
    staying.start()
    assert serves(story, staying)
    story.until(lambda: leaving.gone, 5.0)
