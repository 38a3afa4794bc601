"""Two members find out whether their committed entries differ, however far apart they are."""

from itertools import product

from kvstore.server.identity.forks import MAX_REMEMBERED, ForkDetector, committed_at
from kvstore.server.identity.values import Relation
from kvstore.server.membership.terms import Position
from raft import NORMAL
from tests.server.identity.states import BOTH, SNAPSHOT_INDEX, TERM, Member, introduction

LENGTH = 3


def member_with(own_id, tags, committed, compacted=False):
    terms = [tag << 50 | TERM for tag in tags]
    member = Member(own_id=own_id, entries=[(term, NORMAL, b"") for term in terms])
    log = member.raft.log
    log.commit_index = SNAPSHOT_INDEX + committed
    if compacted:
        for index, term in enumerate(terms[:committed], SNAPSHOT_INDEX + 1):
            member.cluster.terms.begin(index, term)
        member.applied_index = log.applied_index = log.handed_index = log.commit_index
        member.raft.compact(log.commit_index)
    return member


def compare(member, peer):
    theirs = peer.introduce(member.raft.id)
    return member.protocol.forks.compare(member.view, peer.raft.id, theirs)


def test_the_member_that_is_ahead_knows_at_once_and_the_other_with_its_answer():
    lengths = range(1, LENGTH + 1)
    for shared, fewer, more, compacted in product(range(LENGTH + 1), lengths, lengths, BOTH):
        if fewer <= more:
            behind = member_with(1, [1] * LENGTH, fewer, compacted)
            ahead = member_with(2, [1] * shared + [2] * (LENGTH - shared), more, compacted)
            truth = Relation.SAME_LOG if fewer <= shared else Relation.FORKED
            assert compare(behind, ahead) is (truth if fewer == more else Relation.UNKNOWN)
            assert compare(ahead, behind) is compare(behind, ahead) is truth


def test_an_answer_proves_nothing_about_entries_that_were_committed_since():
    behind, ahead = member_with(1, [1, 1], 1), member_with(2, [1, 2, 2], 3)
    compare(ahead, behind)
    behind.raft.log.commit_index += 1
    assert compare(behind, ahead) is Relation.UNKNOWN


def test_an_entry_that_is_uncommitted_or_in_a_pending_snapshot_is_not_compared():
    member = member_with(1, [1] * 4, 3, compacted=True)
    member.applied_index = SNAPSHOT_INDEX + 1
    known = [bool(committed_at(member.view, SNAPSHOT_INDEX + n)) for n in range(1, 5)]
    assert known == [True, False, True, False]
    assert compare(member, member_with(2, [2, 2], 2)) is Relation.UNKNOWN


def test_a_release_that_names_no_entry_counts_as_the_same_fork():
    assert ForkDetector().compare(Member().view, 2, introduction(2)) is Relation.SAME_LOG


def test_only_the_peers_that_asked_last_get_an_answer():
    forks, view, peers = ForkDetector(), Member().view, range(MAX_REMEMBERED + 1)
    for peer in (*peers[:-1], 0, peers[-1]):
        forks.compare(view, peer, introduction(2, committed=Position(SNAPSHOT_INDEX, TERM)))
    assert [peer for peer in peers if not forks.entry_requested_by(view, peer)] == [1]
