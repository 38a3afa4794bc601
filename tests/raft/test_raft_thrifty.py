"""A thrifty leader asks at once only the followers that a quorum or a client needs."""

from itertools import product

import pytest
from raft_builder import ack, elected, make, of_kind, settle

from raft import (
    ENTRY_OVERHEAD,
    ConfChange,
    ConfChangeType,
    ConfState,
    Message,
    MessageKind,
    Role,
    Transition,
)
from raft.thrifty import MAX_BATCH_BYTES
from raft.types import AWAITS_COMMIT

K = MessageKind


def leading(voters=3, learners=()):
    """Return a thrifty leader whose followers have answered in the order of their ids."""
    leader = elected(make(conf=ConfState(tuple(range(1, voters + 1)), learners=learners)))
    leader.be_thrifty()
    for member in (*range(2, voters + 1), *learners):
        ack(leader, member)
    confirm(leader, *read(leader))
    return leader


def with_entries(messages):
    return [m.to for m in of_kind(messages, K.APPEND) if m.entries]


def write(leader, data=b"a"):
    leader.propose([data])
    return with_entries(settle(leader))


def read(leader):
    leader.read_index(1)
    return [m.to for m in of_kind(settle(leader), K.HEARTBEAT)]


def confirm(leader, *members):
    """Answer the last read round. Return whether that has released a read."""
    round_ = leader.read_only.last_round
    for member in members:
        leader.step(Message(K.HEARTBEAT_RESPONSE, leader.id, member, leader.term, context=round_))
    return bool(leader.ready().read_states)


def batch(leader):
    assert leader.commit_due
    leader.tell_commit()
    return settle(leader)


@pytest.mark.parametrize(("voters", "needed"), [(2, [2]), (3, [2]), (4, [2, 3]), (5, [2, 3])])
def test_a_write_and_a_read_go_to_a_quorum(voters, needed):
    leader = leading(voters)
    assert (write(leader), read(leader)) == (needed, needed)
    for member in needed:
        assert leader.commit_index < leader.last_index
        ack(leader, member)
    assert leader.commit_index == leader.last_index
    assert [confirm(leader, member) for member in needed][-2:] in ([True], [False, True])


def test_the_others_get_one_batch():
    leader = leading(learners=(4,))
    for _ in range(3):
        assert write(leader) == [2]
        ack(leader, 2)
    sent = [(m.to, len(m.entries), m.commit) for m in batch(leader) if m.entries]
    assert sent == [(3, 3, leader.last_index), (4, 3, leader.last_index)]
    assert not leader.commit_due


def test_a_full_batch_leaves_at_once():
    for missing, asked in ((1, [2]), (0, [2, 3])):
        leader, half = leading(), MAX_BATCH_BYTES // 2 - ENTRY_OVERHEAD
        assert [write(leader, bytes(size)) for size in (half, half - missing)] == [[2], asked]


def test_a_stalled_follower_delays_one_write_until_the_batch():
    leader = leading()
    write(leader)
    assert with_entries(batch(leader)) == [3]
    ack(leader, 3)
    assert (leader.commit_index == leader.last_index, write(leader)) == (True, [3])


def test_a_stalled_follower_delays_one_read_until_the_batch():
    leader = leading()
    read(leader)
    assert [m.to for m in of_kind(batch(leader), K.HEARTBEAT)] == [3]
    assert (confirm(leader, 3), read(leader)) == (True, [3])


def test_a_follower_with_a_slow_disk_may_serve_reads_but_is_not_needed_for_writes():
    leader = leading()
    write(leader)
    batch(leader)
    ack(leader, 3)
    assert (read(leader), confirm(leader, 2), write(leader)) == ([2], True, [3])


def test_a_leader_with_a_slow_disk_needs_both_followers():
    leader = leading()
    leader.propose([b"a"])
    leader.ready()
    leader.tell_commit()
    leader.ready()
    for member in (2, 3):
        ack(leader, member)
    leader.propose([b"b"])
    assert with_entries(leader.ready().messages) == [2, 3]


def test_after_a_heartbeat_all_are_asked_once_and_the_fastest_is_chosen():
    leader = leading()
    leader.tick()
    settle(leader)
    assert (write(leader), read(leader)) == ([2, 3], [2, 3])
    for member in (3, 2):
        ack(leader, member)
    confirm(leader, 3, 2)
    assert (write(leader), read(leader)) == ([3], [3])


def test_an_unreachable_follower_is_replaced_at_once():
    leader = leading()
    leader.report_unreachable(2)
    assert write(leader) == [3]


def test_a_follower_with_clients_gets_everything_at_once_until_they_have_gone():
    leader = leading()
    index = leader.last_index
    leader.step(Message(K.APPEND_RESPONSE, 1, 3, leader.term, index=index, context=AWAITS_COMMIT))
    assert [write(leader), write(leader)] == [[2, 3], [2, 3]]
    for member in (2, 3):
        ack(leader, member)
    assert write(leader) == [2]


def test_an_idle_follower_that_reads_gets_its_entries_at_once():
    leader = leading()
    write(leader)
    ack(leader, 2)
    leader.step(Message(K.READ_INDEX, 1, 3, context=1))
    assert with_entries(settle(leader)) == [3]


def test_nobody_waits_while_the_members_or_the_leader_change():
    changing, transferring = leading(), leading()
    changing.propose_conf_change(ConfChange(((ConfChangeType.ADD_LEARNER, 4),)))
    write(transferring)
    transferring.transfer_leadership(3)
    assert [with_entries(settle(each)) for each in (changing, transferring)] == [[2, 3], [3]]


def test_a_leader_that_is_only_lazy_asks_all():
    leader = leading()
    leader.thrifty = None
    assert (write(leader), read(leader)) == ([2, 3], [2, 3])


@pytest.mark.parametrize("thrifty", [True, False])
def test_a_successor_does_not_wait_out_the_campaign_delay_of_one_that_lacks_entries(thrifty):
    member = make(3, log=(1, 1), pre_vote=True)
    if thrifty:
        member.be_thrifty()
    member.step(Message(K.HEARTBEAT, 3, 1, 1))
    member.report_gone(1)
    member.step(Message(K.PRE_VOTE, 3, 2, 2, log_term=1, index=1))
    assert (member.role is Role.PRE_CANDIDATE) == thrifty


def test_a_follower_that_has_read_gets_the_next_entries_at_once():
    leader = leading()
    leader.step(Message(K.READ_INDEX, 1, 3, context=1))
    settle(leader)
    assert write(leader) == [2, 3]


def test_a_joint_configuration_asks_all():
    leader = leading()
    leader.apply_conf_change(ConfChange(((ConfChangeType.REMOVE, 2),), Transition.JOINT_EXPLICIT))
    assert (write(leader), read(leader)) == ([2, 3], [2, 3])


def test_a_read_is_repeated_at_most_once_and_only_to_voters_while_it_waits():
    for confirmed, removed in product((False, True), repeat=2):
        leader = leading()
        leader.tell_commit()
        read(leader)
        if confirmed:
            confirm(leader, 2)
        if removed:
            leader.apply_conf_change(ConfChange(((ConfChangeType.REMOVE, 3),)))
        assert len(of_kind(batch(leader), K.HEARTBEAT)) == (0 if confirmed or removed else 1)
        write(leader)
        ack(leader, 2)
        assert not of_kind(batch(leader), K.HEARTBEAT)


def test_a_batch_is_due_exactly_while_a_follower_lacks_an_entry_or_a_commit():
    leader = leading()
    leader.tell_commit()
    ack(leader, 2)
    assert not leader.commit_due
    leader.propose([b"a", b"b"])
    settle(leader)
    assert with_entries(batch(leader)) == [3]
    leader.step(Message(K.APPEND_RESPONSE, 1, 2, leader.term, index=3, context=AWAITS_COMMIT))
    assert [m.to for m in settle(leader)] == [2]
    assert [(m.to, m.commit) for m in batch(leader)] == [(3, 3)]


def test_the_first_read_and_all_writes_before_the_first_commit_go_to_all():
    leader = elected(make())
    leader.be_thrifty()
    for member in (2, 3):
        ack(leader, member, 0)
    assert write(leader) == [2, 3]
    ack(leader, 2)
    assert read(leader) == [2, 3]
    assert (confirm(leader, 3), read(leader)) == (True, [3])


def test_all_are_asked_from_the_proposal_of_a_change_until_it_is_applied():
    leader = leading()
    leader.propose_conf_change(ConfChange(((ConfChangeType.REMOVE, 9),)))
    settle(leader)
    leader.step(Message(K.APPEND_RESPONSE, 1, 2, leader.term, index=2))
    leader.ready()
    assert write(leader) == [2, 3]
    leader.applied_to(2)
    assert write(leader) == [2]


def test_a_transfer_brings_all_followers_up_to_date():
    leader = leading()
    write(leader)
    leader.transfer_leadership(2)
    assert with_entries(settle(leader)) == [3]


def test_the_next_voter_in_line_replaces_one_that_is_unreachable_or_removed():
    leader = leading(5)
    leader.report_unreachable(2)
    assert write(leader) == [3, 4]
    for answered_first in (ack, confirm, lambda leader, member: None):
        leader = leading(4)
        write(leader)
        read(leader)
        leader.apply_conf_change(ConfChange(((ConfChangeType.REMOVE, 2),)))
        answered_first(leader, 3)
        assert (read(leader), write(leader)) == ([3], [3])


def test_a_follower_waits_for_its_batch_only_while_the_log_has_its_entries():
    for compacted, sent in ((1, []), (2, [K.SNAPSHOT])):
        leader = leading()
        write(leader)
        ack(leader, 2)
        leader.compact(compacted)
        leader.propose([b"b"])
        assert [m.kind for m in settle(leader) if m.to == 3] == sent


def test_the_first_write_after_a_heartbeat_goes_to_all_whatever_they_lack():
    for before, after in product((0, 1), (1, 2)):
        leader = leading()
        leader.propose([b"a"] * before)
        leader.tick()
        assert 3 not in with_entries(settle(leader))
        leader.propose([b"b"] * after)
        assert with_entries(settle(leader)) == [2, 3]


def test_a_read_that_goes_to_all_leaves_the_batch_due():
    leader = leading()
    write(leader)
    leader.tick()
    read(leader)
    assert with_entries(batch(leader)) == [3]


def test_a_follower_whose_batch_was_lost_is_asked_without_waiting_for_the_next():
    leader = leading()
    write(leader)
    batch(leader)
    for _ in range(2):
        leader.tick()
        leader.step(Message(K.HEARTBEAT_RESPONSE, 1, 3, leader.term))
    assert [m.to for m in of_kind(settle(leader), K.APPEND)] == [3]


def test_a_leader_whose_disk_is_fast_again_needs_one_follower():
    leader = leading()
    leader.propose([b"a"])
    leader.tell_commit()
    leader.ready()
    for member in (2, 3):
        ack(leader, member)
    assert [write(leader), write(leader)] == [[2, 3], [2]]
