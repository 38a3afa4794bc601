"""A running member draws the right conclusions from the introduction of another."""

from dataclasses import replace

import pytest

from kvstore.server.identity.processes import HEAD_START_S
from kvstore.server.identity.values import decode_introduction, encode
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.membership.terms import Position
from kvstore.server.node.retirement import REFUSED_LIMIT_S
from tests.harness.scenario import Scenario

TAG_BIT = 1 << 50
NOT_CLAIMED = "the cluster has yet to give its id to this directory"


def settled(members=3):
    scenario = Scenario(1, members=members)
    scenario.until(lambda: all(node.parts.identities.recorded.is_set() for node in scenario.nodes))
    scenario.run(1)
    return scenario


def introduction(sender, receiver):
    return decode_introduction(sender.parts.identities.introduce(receiver.id))


def objection(receiver, sender, theirs, *, listed=True):
    results, meet = [], receiver.parts.identities.meet
    receiver.enter(lambda: results.append(meet(sender.id, encode(theirs), listed=listed)))
    return results[0]


def test_another_branch_is_refused_at_any_committed_index_even_a_compacted_one():
    scenario = settled()
    leader, peer = scenario.leader, scenario.followers[0]
    theirs = introduction(peer, leader)
    first, term = theirs.committed
    for number in range(100):
        scenario.put(leader, b"%d" % number)
        scenario.run(0.05)
    scenario.until(lambda: leader.member.raft.log.snapshot_index > first + 1)

    for index in range(first, leader.member.raft.commit_index + 1):
        same, other = (
            replace(theirs, committed=Position(index, t)) for t in (term, term ^ TAG_BIT)
        )
        assert objection(leader, peer, same) == ""
        assert "branch" in objection(leader, peer, other)
    assert not leader.parts.identities.refusal


@pytest.mark.parametrize("serves", [False, True])
@pytest.mark.parametrize("branch", ["same", "other", "unverified"])
def test_only_a_peer_on_its_branch_stops_a_member_and_never_one_that_serves(branch, serves):
    scenario = settled()
    member, peer = scenario.followers
    if not serves:
        scenario.isolate(member)
        scenario.until(lambda: not member.member.raft.leader)
    identities = member.parts.identities
    index, term = introduction(member, peer).committed
    committed = {
        "same": Position(index, term),
        "other": Position(index, term ^ TAG_BIT),
        "unverified": Position(index + 1, term),
    }[branch]
    successor = DirectoryIncarnation(identities.own.dir_incarnation.number + 1, nonce=7)
    theirs = replace(introduction(peer, member), committed=committed, requested_entry=None)

    objection(member, peer, replace(theirs, recorded=successor))

    assert bool(identities.refusal) == (branch == "same" and not serves)


@pytest.mark.parametrize("voters", [2, 3, 4, 5])
def test_moved_members_go_on_without_a_claim_only_once_they_are_a_majority(voters):
    scenario = settled(voters)
    member, *peers = scenario.nodes
    moved = []
    for peer in peers:
        before = introduction(peer, member)
        dir_incarnation = DirectoryIncarnation(
            before.identity.dir_incarnation.number + 1, nonce=peer.id
        )
        identity = replace(
            before.identity, dir_incarnation=dir_incarnation, urls=("http://new:1",), moved=True
        )
        moved.append((peer, replace(before, identity=identity, process=before.process + 1)))
    scenario.isolate(member)
    member.crash()  # it forgets the original processes, which might still be running
    member.start()
    for peer, theirs in moved:
        assert objection(member, peer, theirs, listed=False) == NOT_CLAIMED
    scenario.run(2 * HEAD_START_S)

    for count, (peer, theirs) in enumerate(moved, 1):
        expected = "" if 2 * count > voters else NOT_CLAIMED
        assert objection(member, peer, theirs, listed=False) == expected


@pytest.mark.parametrize("has_leader", [False, True])
def test_one_peer_that_reports_a_removal_stops_only_a_member_without_a_leader(has_leader):
    """After a rollback, the removal may be on the branch that was discarded."""
    scenario = settled()
    member, peer = scenario.followers
    if not has_leader:
        scenario.isolate(member)
        scenario.until(lambda: not member.member.raft.leader)

    member.enter(lambda: member.parts.membership.told_removed(peer.id))
    scenario.run(REFUSED_LIMIT_S + 1)

    assert member.up == has_leader
