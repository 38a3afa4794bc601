"""A founder that has met a committed cluster helps to found no other."""

from dataclasses import replace
from itertools import permutations

import pytest

from kvstore.server.identity.decisions import Decision
from kvstore.server.identity.founding import PLEDGE_S
from kvstore.server.identity.values import (
    NO_DATA,
    WHOLE_CLUSTER,
    ClusterIncarnation,
    decode_identity,
    encode,
)
from kvstore.server.membership.terms import Position
from kvstore.server.node.bootstrap import FIRST_INDEX, FIRST_TERM
from tests.server.identity.states import STRANGER, Member, dir_incarnation, directory, introduction

REAL = ClusterIncarnation(7)
OTHER = ClusterIncarnation(8)
BOUND = WHOLE_CLUSTER, REAL.id
COMMIT = Position(FIRST_INDEX + 1, FIRST_TERM + 1)
NO_COMMIT = Position(FIRST_INDEX, FIRST_TERM)


def founder(own_id=1, **fields):
    return Member(own_id=own_id, started=False, cluster_incarnation=None, **fields)


def meet_cluster(member, cluster=REAL, peer=3, committed=COMMIT, **report):
    identity = directory(peer, cluster_incarnation=cluster)
    return member.meet(peer, introduction(peer, identity, committed=committed, **report))


def restarted(member):
    again = founder(member.raft.id)
    again.own = decode_identity(encode(member.own))
    return again


def introduce_all(members):
    """Let founders meet for longer than any pledge to a founder lasts. Return those that drew."""
    for _ in range(int(3 * PLEDGE_S)):
        for one, other in permutations(members, 2):
            one.meet(other.raft.id, other.introduce(one.raft.id))
        for member in members:
            member.now += 1.0
    return [member for member in members if member.founding.drawn]


@pytest.mark.parametrize("pledge", [None, (2, dir_incarnation(2).nonce)])
@pytest.mark.parametrize(("own_id", "wiped_id"), [(1, 2), (2, 1)])
def test_a_founder_that_has_met_its_cluster_founds_none_with_a_wiped_member(
    pledge, own_id, wiped_id
):
    member = founder(own_id, pledge=pledge)
    meet_cluster(member)
    assert not introduce_all([restarted(member), founder(wiped_id)])


def test_a_majority_of_wiped_members_does_not_wait_for_a_bound_founder_with_the_lowest_id():
    wiped = [founder(2), founder(3)]
    assert introduce_all([founder(1, pledge=BOUND), *wiped]) == wiped[:1]


@pytest.mark.parametrize(
    "meeting",
    [
        pytest.param({"started": True}, id="the cluster stops it"),
        pytest.param({"peer": STRANGER}, id="the peer was added later"),
        pytest.param({"cluster": replace(REAL, seed="s")}, id="the cluster was restored"),
    ],
)
def test_an_empty_founder_is_bound_by_any_meeting_with_a_committed_cluster(meeting):
    assert meet_cluster(founder(), **meeting).own.pledge == BOUND


def test_a_founding_that_reports_no_commit_binds_nobody():
    assert meet_cluster(founder(), committed=NO_COMMIT).own.pledge is None


def test_a_directory_that_joins_is_not_bound_because_it_never_founds():
    assert meet_cluster(founder(seed=None)).own.pledge is None


def test_a_second_cluster_does_not_change_the_pledge():
    assert meet_cluster(founder(pledge=BOUND), OTHER).own.pledge == BOUND


@pytest.mark.parametrize(("old_seed", "started"), [(NO_DATA, False), (NO_DATA, True), ("s", True)])
def test_restored_directories_found_their_cluster_after_they_have_met_the_old_one(
    old_seed, started
):
    restored = [founder(1, seed="s"), founder(2, seed="s")]
    for member in restored:
        meet_cluster(member, replace(REAL, seed=old_seed), started=started)
    assert introduce_all(restored)


def test_a_late_founder_of_a_restored_cluster_is_bound_to_it():
    assert meet_cluster(founder(seed="s"), replace(REAL, seed="s")).own.pledge == BOUND


@pytest.mark.parametrize(
    "admission",
    [{"recorded": dir_incarnation(1)}, {"offered": dir_incarnation(1).nonce}],
    ids=["recorded", "offered"],
)
@pytest.mark.parametrize(
    ("cluster", "committed", "enters"),
    [(REAL, NO_COMMIT, True), (OTHER, COMMIT, True), (OTHER, NO_COMMIT, False)],
)
def test_a_bound_founder_enters_another_cluster_only_once_that_has_committed(
    admission, cluster, committed, enters
):
    outcome = meet_cluster(founder(pledge=BOUND), cluster, committed=committed, **admission)
    assert outcome.own.cluster_incarnation == (cluster if enters else None)


def test_a_bound_founder_enters_no_cluster_that_began_with_other_data():
    restored = replace(OTHER, seed="s")
    outcome = meet_cluster(founder(pledge=BOUND), restored, recorded=dir_incarnation(1))
    assert outcome.decision is Decision.REFUSE_OTHER_SEED
