"""A lazy leader tells the commit index at once only to followers that wait for it."""

from itertools import product
from random import Random

import pytest
from raft_builder import ack, elected, make, of_kind, settle, streaming_leader
from raft_cluster import Cluster

from raft import CONF_CHANGE, NORMAL, ConfChange, ConfChangeType, Message, MessageKind, Raft
from raft.types import AWAITS_COMMIT

K = MessageKind


def with_an_entry_under_way() -> Raft:
    leader = elected(make())
    ack(leader, 2)
    ack(leader, 3)
    settle(leader)
    leader.lazy = True
    leader.propose([b"a"])
    settle(leader)
    return leader


def told(leader: Raft, message: Message) -> list[int]:
    """Return who hears after a message that the whole log is committed."""
    leader.step(message)
    return [m.to for m in of_kind(settle(leader), K.APPEND) if m.commit == leader.last_index]


def accepted(leader: Raft, member: int, context: int = 0) -> Message:
    index = leader.last_index
    return Message(K.APPEND_RESPONSE, leader.id, member, leader.term, index=index, context=context)


def test_only_the_follower_that_asks_hears_of_a_commit_at_once() -> None:
    leader = with_an_entry_under_way()
    assert told(leader, accepted(leader, 2)) == []
    assert told(leader, accepted(leader, 3, AWAITS_COMMIT)) == [3]
    leader.propose([b"b"])
    settle(leader)
    assert told(leader, accepted(leader, 3)) == []


def test_a_forwarded_read_gets_the_commit_index_that_it_needs_once() -> None:
    leader = with_an_entry_under_way()
    assert told(leader, accepted(leader, 2)) == []
    assert told(leader, Message(K.READ_INDEX, leader.id, 2, context=1)) == [2]
    assert told(leader, Message(K.READ_INDEX, leader.id, 2, context=2)) == []


def test_a_commit_waits_while_proposals_are_expected_or_a_lazy_leader_is_not_told():
    for lazy, calls in product((False, True), product(("expect", "stop", "tell"), repeat=3)):
        leader = with_an_entry_under_way()
        leader.lazy = lazy
        leader.expect_proposals(True)
        assert told(leader, accepted(leader, 2)) == []
        expected = owed = True
        for call in calls:
            if call == "tell":
                leader.tell_commit()
            else:
                expected = call == "expect"
                leader.expect_proposals(expected)
            leaves = owed and not expected and (call == "tell" or not lazy)
            assert [m.to for m in settle(leader)] == ([2, 3] if leaves else [])
            owed = owed and not leaves
            assert leader.lazy == lazy and (leader.commit_due or not owed)
            assert not (call == "tell" and not expected and leader.commit_due)


def test_a_commit_that_travels_with_entries_is_not_sent_again():
    leader = with_an_entry_under_way()
    ack(leader, 2)
    leader.propose([b"b"])
    assert [m.commit for m in settle(leader)] == [2, 2]
    leader.tell_commit()
    assert (settle(leader), leader.commit_due) == ([], False)


def test_an_idle_leader_has_no_work_whatever_its_driver_expects():
    leader = streaming_leader()
    for coming in (False, True, True, False):
        leader.expect_proposals(coming)
        assert not leader.has_ready()
        leader.tell_commit()
        assert not leader.commit_due


def test_a_proposer_hears_of_the_commit_at_once_unless_its_proposal_was_dropped():
    for held, (kind, hears) in product((False, True), ((NORMAL, [3]), (CONF_CHANGE, []))):
        leader = with_an_entry_under_way()
        if held:
            leader.transfer_leadership(2)
        leader.step(Message(K.PROPOSE, 1, 3, leader.term, entries=[(0, kind, b"b")]))
        leader.transfer_leadership(1)
        settle(leader)
        assert told(leader, accepted(leader, 2)) == hears


def test_a_deposed_leader_owes_no_commit():
    for call in (Raft.tell_commit, lambda raft: raft.expect_proposals(True)):
        leader = with_an_entry_under_way()
        ack(leader, 2)
        leader.propose([b"b"])
        leader.step(Message(K.APPEND_RESPONSE, 1, 2, leader.term + 1, reject=True))
        call(leader)
        assert (settle(leader), leader.commit_due) == ([], False)


def test_all_hear_at_once_that_a_conf_change_is_committed():
    leader = with_an_entry_under_way()
    leader.propose_conf_change(ConfChange(((ConfChangeType.REMOVE, 3),)))
    settle(leader)
    assert told(leader, accepted(leader, 2)) == [2, 3]


@pytest.mark.parametrize("voters", [2, 3, 4, 5])
def test_no_client_waits_for_a_batch_and_no_member_for_a_heartbeat(voters):
    random, cluster = Random(voters), Cluster(voters)
    leader = cluster.elect(1)
    members = list(cluster.members.values())
    for _ in range(40):
        member = random.choice(members)
        member.up.eager = random.random() < 0.2
        if random.random() < 0.6:
            cluster.propose(member.id, random.randint(1, 2))
        else:
            cluster.read(member.id)
        cluster.run(20, batches=False)
        assert (len(member.applied), cluster.reads_served) == (cluster.proposed, len(cluster.reads))
        if random.random() < 0.3:
            cluster.run(20)
            assert {each.up.applied_index for each in members} == {leader.last_index}
            assert not leader.commit_due
