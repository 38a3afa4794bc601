"""Provisional members have half a vote, so no two quorums meet only in such members."""

from itertools import chain, combinations, product

import pytest
from raft_builder import ack, elected, make, settle
from raft_cluster import Cluster

from raft import ConfState
from raft.quorum import VoteResult
from raft.tracker import Tracker


def subsets(members):
    return map(set, chain(*(combinations(members, size) for size in range(len(members) + 1))))


def is_quorum(group, voters, provisional):
    """Ask in each way in which a member counts, and require one answer."""
    tracker = Tracker()
    tracker.set_conf(ConfState(tuple(voters)), own_id=1, next_index=9)
    tracker.provisional = frozenset(provisional)
    for member, progress in tracker.progress.items():
        progress.match, progress.recent_active = int(member in group), member in group
    [answer] = {
        tracker.vote_result(dict.fromkeys(group, True)) is VoteResult.WON,
        tracker.quorum_active(),
        tracker.committed() == 1,
        tracker.quorum_value(dict.fromkeys(group, 1)) == 1,
    }
    return answer


def quorums(size):
    """Return each quorum of voters 1 to `size`, with those of its members that count in full."""
    voters = range(1, size + 1)
    return [
        (group, group - provisional)
        for group in subsets(voters)
        for provisional in subsets(group)
        if is_quorum(group, voters, provisional)
    ]


@pytest.mark.parametrize("size", range(1, 6))
def test_two_quorums_share_a_member_that_one_counts_in_full_even_across_a_change(size):
    before = quorums(size)
    for (one, full_in_one), (other, full_in_other) in product(before, before + quorums(size + 1)):
        assert one & other & (full_in_one | full_in_other)


@pytest.mark.parametrize("size", range(1, 7))
def test_a_quorum_has_more_than_half_of_all_votes(size):
    voters = range(1, size + 1)
    for provisional, group in product((set(voters[:n]) for n in range(size)), subsets(voters)):
        votes = len(group) - len(group & provisional) / 2
        assert is_quorum(group, voters, provisional) == (votes > size / 2)


@pytest.mark.parametrize(("size", "wins"), [(3, False), (4, True)])
def test_half_a_vote_completes_a_quorum_only_of_an_even_number_of_voters(size, wins):
    cluster = Cluster(size)
    cluster.crash(2)
    for member in cluster.members.keys() - {2}:
        cluster.members[member].up.set_provisional([3])
    cluster.campaign(1)
    cluster.run(20)
    assert (cluster.leader() is not None) == wins


def test_a_leader_commits_as_soon_as_a_member_counts_in_full():
    leader = elected(make())
    leader.set_provisional([2])
    leader.propose([b"a"])
    settle(leader)
    ack(leader, 2)
    assert leader.commit_index < leader.last_index
    leader.set_provisional([])
    assert leader.commit_index == leader.last_index


def test_entries_that_belong_together_are_not_committed_in_parts():
    leader = elected(make())
    before = leader.commit_index
    leader.propose([b"a", b"b"])
    leader.commit_together()
    leader.propose([b"c"])
    settle(leader)
    ack(leader, 2, leader.last_index - 2)
    assert leader.commit_index == before
    ack(leader, 2, leader.last_index - 1)
    assert leader.commit_index == leader.last_index - 1
