"""Only the first directory of an id gets half a vote, and it keeps half until it is recorded."""

from dataclasses import replace
from itertools import product

import pytest

from kvstore.server.identity.decisions import Decision
from kvstore.server.identity.provisional import offer
from kvstore.server.membership.changes import decode_dir_incarnation
from kvstore.server.membership.incarnation import DirectoryIncarnation
from raft import CONF_CHANGE, Role
from tests.server.identity.states import (
    BOTH,
    CLUSTER_INCARNATION,
    TERM,
    Member,
    dir_incarnation,
    directory,
    incarnation_entry,
    introduction,
)

NEW = directory(2, cluster_incarnation=None)
HALF = directory(2, provisional=True)
OTHER = DirectoryIncarnation(1, 999)


def voter(size=4, unrecorded=(2,), **fields):
    """Return member 1 of a cluster in which all have started, except for some."""
    member = Member(size, **fields)
    for each in unrecorded:
        member.cluster.members[each] = replace(
            member.cluster.members[each], name="", dir_incarnation=None
        )
    return member


def halves(member):
    return set(member.protocol.provisional.members(member.view))


@pytest.mark.parametrize("size", range(2, 8))
def test_half_a_vote_is_offered_wherever_it_can_complete_a_quorum(size):
    for count, entries in product(range(1, size), ([], [(TERM, CONF_CHANGE, b"")])):
        member = voter(size, range(2, 2 + count), entries=entries)
        helps = size // 2 + count / 2 > size / 2  # beside one voter less than a majority
        assert offer(member.view, 2, NEW) == (NEW.dir_incarnation.nonce if helps else 0)


def test_nothing_is_offered_for_an_id_that_another_directory_may_hold():
    recorded, published = voter(), voter()
    recorded.cluster.record_dir_incarnation(2, OTHER, new=True)
    published.cluster.publish(2, "m2", ())
    logged = voter(entries=[incarnation_entry(2, OTHER)])
    founded = voter(cluster_incarnation=replace(CLUSTER_INCARNATION, founders=((2, OTHER.nonce),)))
    for member in recorded, published, logged, founded:
        assert not offer(member.view, 2, NEW)
    assert offer(voter(entries=[incarnation_entry(2, NEW.dir_incarnation)]).view, 2, NEW)


def test_nothing_is_offered_to_a_learner_or_to_a_directory_with_data():
    assert not offer(voter(5, learners=[2]).view, 2, NEW)
    assert not offer(voter().view, 2, directory(2))


@pytest.mark.parametrize("size", [2, 4])
def test_one_offer_admits_a_directory_with_half_a_vote(size):
    first, new = voter(size), Member(size, own_id=2, started=False, cluster_incarnation=None)
    first.meet(2, new.introduce(1))
    new.meet(1, first.introduce(2))
    assert (new.own.cluster_incarnation, halves(new)) == (CLUSTER_INCARNATION, {2})
    assert first.meet(2, new.introduce(1)).decision is Decision.ACCEPT
    assert halves(first) == {2}


def test_a_directory_that_would_displace_a_holder_takes_no_offer():
    new = Member(
        4, own_id=2, started=False, cluster_incarnation=None, dir_incarnation=dir_incarnation(2, 2)
    )
    new.meet(1, introduction(1, offered=new.own.dir_incarnation.nonce))
    assert new.own.cluster_incarnation is None


def test_an_empty_directory_outnumbers_an_incarnation_that_is_only_in_a_log():
    first = voter(2, entries=[incarnation_entry(2, OTHER)])
    new = Member(2, own_id=2, started=False, cluster_incarnation=None, seed=None)
    for _ in range(2):
        new.meet(1, first.introduce(2))
        first.meet(2, new.introduce(1))
    first.raft.role = Role.CANDIDATE
    assert (new.own.dir_incarnation.number, new.own.provisional) == (2, True)
    assert first.meet(2, new.introduce(1)).decision is Decision.ACCEPT


def test_an_incarnation_that_is_only_in_a_log_stops_no_directory_with_data():
    member = Member(own_id=2, started=False)
    assert member.meet(1, introduction(1, logged=OTHER)).decision is Decision.ACCEPT


@pytest.mark.parametrize("role", Role)
def test_a_vote_that_was_given_as_half_never_counts_in_full_for_another_directory(role):
    member = voter()
    member.meet(2, introduction(2, HALF))
    member.raft.role = role
    member.meet(2, introduction(2, directory(2, dir_incarnation=OTHER), process=21))
    assert halves(member) == ({2} if role in (Role.CANDIDATE, Role.LEADER) else set())


def test_a_member_counts_in_full_once_its_incarnation_is_applied_and_not_when_it_is_logged():
    member = voter(
        unrecorded=(1, 2), provisional=True, entries=[incarnation_entry(2, HALF.dir_incarnation)]
    )
    member.meet(2, introduction(2, HALF))
    assert halves(member) == {1, 2}
    member.cluster.record_dir_incarnation(2, HALF.dir_incarnation, new=False)
    assert halves(member) == {1}
    member.cluster.record_dir_incarnation(1, member.own.dir_incarnation, new=False)
    assert not halves(member)


def test_a_later_directory_counts_half_until_its_own_incarnation_is_applied():
    member, later = (
        voter(),
        directory(2, dir_incarnation=dir_incarnation(2, 3), earlier=(202,), provisional=True),
    )
    member.cluster.record_dir_incarnation(2, OTHER, new=True)
    member.meet(2, introduction(2, later))
    member.lead()
    assert halves(member) == {2}
    assert member.protocol.provisional.pending_proposals(member.view)
    member.cluster.record_dir_incarnation(2, dir_incarnation(2, 2), new=False)
    assert not halves(member)


@pytest.mark.parametrize("provisional", BOTH)
def test_a_provisional_member_grants_no_id(provisional):
    member = voter(provisional=provisional)
    member.meet(2, introduction(2, NEW))
    assert bool(member.introduce(2).granted) != provisional


def test_a_stranger_still_has_half_a_vote_when_it_becomes_a_member():
    member = voter()
    info = member.cluster.members.pop(2)
    member.meet(2, introduction(2, HALF))
    member.protocol.tick(member.view)
    assert halves(member) == {2}
    member.cluster.add(info, max_learners=0)
    assert halves(member) == {2}
    member.cluster.remove(2)
    assert not halves(member)


def test_a_leader_proposes_each_incarnation_that_its_log_lacks():
    for role, is_logged in product(Role, BOTH):
        member = voter(entries=[incarnation_entry(2, HALF.dir_incarnation)] * is_logged)
        member.meet(2, introduction(2, HALF))
        member.raft.role = role
        proposed = member.protocol.provisional.pending_proposals(member.view)
        is_due = role is Role.LEADER and not is_logged
        assert (
            list(map(decode_dir_incarnation, proposed))
            == [(2, HALF.dir_incarnation, False)] * is_due
        )
