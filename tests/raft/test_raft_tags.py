"""Tags, and the committed entry that answers name: the rules of raft/rollbacks.py, one by one."""

from dataclasses import replace
from itertools import product
from random import Random

import pytest
from raft_builder import (
    ack,
    append,
    elected,
    entries_in,
    following,
    in_role,
    make,
    of_kind,
    settle,
    streaming_leader,
    tagged,
)

from raft import (
    NORMAL,
    ConfChange,
    ConfChangeType,
    ConfState,
    Log,
    Message,
    MessageKind,
    Ready,
    Role,
    SnapshotMeta,
    awaits_first_commit,
    untagged,
)
from raft.types import TERM_MASK

K = MessageKind
TO_LEADER = (K.APPEND_RESPONSE, K.HEARTBEAT_RESPONSE, K.READ_INDEX)
TO_CANDIDATE = (K.VOTE_RESPONSE, K.PRE_VOTE_RESPONSE)


class Extreme(Random):
    """Always draws the first number of a range (0), or the last (-1)."""

    def __init__(self, end):
        super().__init__(0)
        self.end = end

    def randrange(self, *bounds):
        return range(*bounds)[self.end]


@pytest.mark.parametrize(("end", "stored"), [(0, 0x80_0000_0005), (-1, 0x7FFF_FF80_0000_0005)])
def test_a_stored_tag_has_the_upper_24_of_63_bits_and_is_never_zero(end, stored):
    raft = make(term=4)
    raft.random = Extreme(end)
    assert (elected(raft).log.last_term, untagged(stored)) == (stored, 5)


def test_leaders_that_use_the_same_term_again_have_different_tags():
    assert len({elected(make(seed=seed)).log.last_term for seed in range(20)}) == 20


def test_a_leader_that_begins_to_tag_keeps_its_term_and_appends_an_empty_entry():
    leader = streaming_leader(tags=False, detect_rollbacks=True)
    for _ in range(2):
        leader.start_tagging()
    term = leader.log.last_term
    assert leader.term == untagged(term) == 1 < term
    assert [m.entries for m in settle(leader)] == [[(term, NORMAL, b"")]] * 2
    leader.propose([b"a"])
    leader.propose_conf_change(ConfChange(((ConfChangeType.REMOVE, 3),)))
    assert [entry[0] for entry in entries_in(leader)] == [1, term, term, term]


def test_a_program_that_does_not_ask_gets_no_tags_and_no_new_fields():
    with pytest.raises(ValueError, match="detect_rollbacks"):
        make(tags=False).start_tagging()
    leader = streaming_leader(tags=False)
    leader.tick()
    assert leader.log.last_term == leader.term
    assert settle(leader) == [Message(K.HEARTBEAT, to, 1, 1, commit=1) for to in (2, 3)]
    leader.step(Message(K.HEARTBEAT_RESPONSE, 1, 2, 1, commit=9))
    assert not leader.ready().diverged


def test_without_tags_all_bits_of_a_term_count():
    for older in (2, TERM_MASK):
        voter = make(log=(older + 1,), term=older + 1, tags=False)
        for log in (voter.log, Log(SnapshotMeta(1, older + 1), [], 1, 1)):
            assert not log.is_up_to_date(9, older)


@pytest.mark.parametrize("role", Role)
def test_a_message_is_dropped_if_it_names_a_committed_entry_that_should_be_here_but_is_not(role):
    first = SnapshotMeta(2, tagged(1), ConfState((1, 2, 3)))
    for kind, commit, fork in product(K, range(7), (0, 1)):
        raft = in_role(role, first=first, log=(1, 1), commit=3)
        raft.step(Message(kind, 1, 2, raft.term, tagged(1, fork), raft.last_index, commit=commit))
        lacks = commit > 4 or (fork and commit >= first.index)
        as_leader = kind in TO_LEADER and role is Role.LEADER
        if lacks and (as_leader or (kind in TO_CANDIDATE and commit <= 3)):
            assert raft.has_ready() and raft.ready() == Ready(diverged=2)
            assert not raft.has_ready()
        else:
            assert not raft.ready().diverged, (kind, commit, fork)


@pytest.mark.parametrize("tags", [True, False])
def test_a_vote_does_not_count_for_a_candidate_that_lacks_the_voters_commit(tags):
    """It gives up at once if the voter's committed entries alone are as up to date as its log."""
    steps = [
        (Role.PRE_CANDIDATE, K.PRE_VOTE_RESPONSE, Role.CANDIDATE),
        (Role.CANDIDATE, K.VOTE_RESPONSE, Role.LEADER),
    ]
    for (role, kind, won), commit, term in product(steps, (1, 2, 3), (1, 2, 3)):
        raft = in_role(role, log=(1, 2), term=3, tags=tags)
        raft.step(Message(kind, 1, 2, 4, tagged(term) if tags else term, commit=commit))
        has_entry = (commit, term) in ((1, 1), (2, 2))
        lost = Role.FOLLOWER if (term, commit) >= (2, 2) else role
        assert raft.role is (won if has_entry or not tags else lost)
        assert raft.leader == (1 if raft.role is Role.LEADER else 0)
        assert raft.commit_index == (commit if has_entry else 0)


def test_a_vote_counts_if_the_voters_commit_is_compacted_here():
    raft = in_role(Role.CANDIDATE, first=SnapshotMeta(5, tagged(1), ConfState((1, 2, 3))))
    raft.step(Message(K.VOTE_RESPONSE, 1, 2, raft.term, tagged(1), commit=4))
    assert raft.role is Role.LEADER


def test_a_late_vote_costs_nobody_its_leader():
    for commit in (1, 2, 9):
        for raft in (following(make(log=(2,))), elected(make(log=(2,)))):
            leader = raft.leader
            raft.step(Message(K.VOTE_RESPONSE, 1, 3, raft.term, raft.log.last_term, commit=commit))
            assert raft.leader == leader
            assert raft.commit_index == 0 or raft.role is Role.FOLLOWER, (
                "a leader counts for itself"
            )


def test_a_heartbeat_commits_only_an_acknowledged_entry_that_it_can_name():
    for match, compacted in product(range(6), range(5)):
        leader = elected(make(log=(1, 2, 3)))
        ack(leader, 2)
        leader.propose([b"not durable here, so not committed"])
        leader.ready()
        commit = min(match, 4) if match >= compacted else 0
        expected = Message(K.HEARTBEAT, 3, 1, 4, leader.log.term_at(commit), commit=commit)
        ack(leader, 3, match)
        leader.compact(compacted)
        leader.tick()
        assert of_kind(settle(leader), K.HEARTBEAT)[-1] == expected


def test_a_forwarded_read_names_the_last_committed_entry():
    follower = following(make(log=(1, 2, 3), commit=2))
    follower.read_index(1)
    assert [(m.to, m.commit, m.log_term) for m in settle(follower)] == [(2, 2, tagged(2))]


def test_entries_that_differ_only_in_their_tags_conflict():
    other = tagged(2, fork=1)
    for acknowledged, hint in ((1, 2), (2, 1), (3, 1)):
        follower = make(log=(1, 2))
        follower.step(replace(append(follower, 2, other), reject_hint=acknowledged))
        assert [(m.reject, m.reject_hint) for m in settle(follower)] == [(True, hint)]
        follower.step(append(follower, 1, 1, other))
        assert follower.log.last_term == other


def test_without_tags_a_hint_may_name_an_acknowledged_entry():
    follower = make(log=(1, 1), term=2, tags=False)
    follower.step(replace(append(follower, 2, 2), reject_hint=2))
    assert [m.reject_hint for m in settle(follower)] == [2]


@pytest.mark.parametrize("tags", [True, False])
def test_only_a_leader_with_tags_awaits_its_first_commit(tags):
    leader, deposed = (elected(make(tags=tags, detect_rollbacks=True)) for _ in range(2))
    assert awaits_first_commit(leader) == tags
    ack(leader, 2)
    deposed.step(Message(K.HEARTBEAT, deposed.id, 2, deposed.term + 1))
    assert not awaits_first_commit(leader) and not awaits_first_commit(deposed)
