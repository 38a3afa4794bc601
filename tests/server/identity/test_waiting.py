"""A member without a leader finds out why, and names a step that works."""

from itertools import combinations_with_replacement, product

import pytest

from kvstore.server.identity.decisions import Action, Decision
from kvstore.server.identity.values import INTRODUCTION_TTL_S, WHOLE_CLUSTER
from kvstore.server.identity.waiting import (
    ADVICE_DELAY_ELECTIONS,
    ADVICE_DELAY_S,
    REINTRODUCE_S,
    Reason,
    Waiting,
)
from kvstore.server.problems import REPEAT_S
from raft import NORMAL
from tests.server.identity.remedies import check_remedy
from tests.server.identity.states import (
    BOTH,
    DIRECTORY,
    NEW_URLS,
    NOW,
    SNAPSHOT_INDEX,
    STRANGER,
    TERM,
    Member,
    directory,
    introduction,
    moved,
    urls,
)

DIRECTORIES = {
    "own": directory(1),
    "moved": moved(1),
    "joiner": directory(1, cluster_incarnation=None, seed=None),
    "founder": directory(1, cluster_incarnation=None),
    "pledged": directory(1, cluster_incarnation=None, pledge=(2, 7)),
    "bound": directory(1, cluster_incarnation=None, pledge=(WHOLE_CLUSTER, 7)),
}
OTHER_DATA = (
    Decision.REFUSE_OTHER_CLUSTER_INCARNATION,
    Decision.REFUSE_OTHER_SEED,
    Decision.REFUSE_RESTORED_AGAIN,
)
PEERS = [None, *product([each for each in Decision if each.action is not Action.STOP], BOTH)]
"""A peer is unheard of, or it has led to a decision, with or without a quorum."""


def note_decision(member, peer, decision, has_quorum=False):
    member.waiting.note_decision(
        member.view, peer, introduction(peer, has_quorum=has_quorum), decision
    )


def tick(member, after_s=0.0, cluster_exists=False):
    member.now += after_s
    return member.waiting.tick(member.view, cluster_exists=cluster_exists)


@pytest.mark.parametrize("own", DIRECTORIES)
def test_beside_members_of_an_old_release_the_only_advice_is_to_upgrade(own):
    member = Member()
    member.own, member.now = DIRECTORIES[own], NOW + ADVICE_DELAY_S
    assert member.waiting.tick(member.view, cluster_exists=False, has_old_peers=True)
    assert "start them all with the newer version" in member.waiting.advice
    assert "--force-new-cluster" not in member.waiting.advice


@pytest.mark.parametrize("own", DIRECTORIES)
def test_every_wait_has_advice_that_works_whatever_was_decided_on_the_peers(own):
    member = Member()
    member.own, member.now = DIRECTORIES[own], NOW + ADVICE_DELAY_S
    for peers, cluster_exists in product(combinations_with_replacement(PEERS, 2), BOTH):
        member.waiting = waiting = Waiting(DIRECTORY, 1.0, NOW)
        for peer, state in enumerate(filter(None, peers), 2):
            note_decision(member, peer, *state)
        assert tick(member, cluster_exists=cluster_exists)

        serving = {decision for decision, has_quorum in filter(None, peers) if has_quorum}
        assert waiting.others_serve == bool(serving)
        check_remedy(waiting.advice, others_serve=bool(serving))
        left_behind = Decision.REFUSE_FORKED in serving
        assert (waiting.reason is Reason.FORKED) == left_behind
        assert (waiting.reason is Reason.NEW) == (
            not member.own.cluster_incarnation and not left_behind
        )
        # Those that serve other data never accept this member, and their list must not change.
        refuses = any(decision in OTHER_DATA for decision, _ in filter(None, peers))
        is_hopeless = (
            serving <= set(OTHER_DATA)
            if serving
            else refuses and not member.own.cluster_incarnation
        )
        assert ("never accept" in waiting.advice) == is_hopeless, waiting.advice
        sees_other_data = refuses or any(
            each[0] is Decision.REFUSE_FORKED for each in peers if each
        )
        lacks_quorum = "is in no quorum" in waiting.advice and "have moved" not in waiting.advice
        is_refused = left_behind or is_hopeless or (lacks_quorum and sees_other_data)
        assert waiting.is_refused == is_refused, waiting.advice
        # Terms and indexes of different cluster incarnations cannot be compared.
        assert not (refuses and "newest data" in waiting.advice)
        is_move = own == "moved" and not (left_behind or is_hopeless)
        assert (waiting.reason is Reason.MOVED) == is_move
        assert ("kvstore member update" in waiting.advice) == (is_move and bool(serving))


def advice_after(member, *peers, cluster_exists=False):
    member.now += ADVICE_DELAY_S
    for peer in peers:
        note_decision(member, *peer)
    tick(member, cluster_exists=cluster_exists)
    return member.waiting.advice


def test_the_advice_names_the_facts_that_its_step_needs():
    member = Member(entries=[(1 << 50 | TERM, NORMAL, b"")])
    assert f"term {TERM}, index {SNAPSHOT_INDEX + 1}." in advice_after(member)
    assert "newest data" in advice_after(member, (2, Decision.WAIT_PEER_IS_NEW))
    apart = Decision.REFUSE_FORKED
    assert "you want to keep" in advice_after(member, (2, apart))
    text = advice_after(member, (2, apart), (3, apart, True))
    assert f"serve at {urls(3)[0]}:" in text and DIRECTORY in text
    member.own = moved(1)
    assert f"--initial-advertise-peer-urls={urls(1)[0]} " in advice_after(member)
    update = f"update 1 --peer-urls={','.join(NEW_URLS)}`"
    assert update in advice_after(member, (2, Decision.ACCEPT, True))
    member.own = directory(1)
    assert "copies: 3." in advice_after(member, (3, Decision.WAIT_PEER_HAS_MOVED))
    member.own = DIRECTORIES["founder"]
    assert "--initial-cluster" in advice_after(member)
    assert "waiting for the cluster" in advice_after(member, cluster_exists=True)


@pytest.mark.parametrize("election_s", [0.5, 3.0])
def test_advice_waits_for_an_election_is_repeated_seldom_and_ends_with_a_leader(election_s):
    member, patience_s = (
        Member(cluster_incarnation=None),
        max(ADVICE_DELAY_S, ADVICE_DELAY_ELECTIONS * election_s),
    )
    member.waiting = waiting = Waiting(DIRECTORY, election_s, NOW)
    for _ in range(2):
        assert not tick(member, patience_s - 0.25)
        assert (waiting.reason, waiting.others_serve, waiting.advice) == (None, False, "")
        assert [tick(member, s) for s in (0.25, REPEAT_S - 0.25, 0.25)] == [True, False, True]
        pauses = (0, patience_s / 2 - 0.25, 0.25)
        assert [tick(member, s, cluster_exists=True) for s in pauses] == [False, False, True]
        member.raft.leader = 2
        assert not tick(member)
        member.raft.leader = 0


@pytest.mark.parametrize("waited_s", [0, ADVICE_DELAY_S])
def test_a_member_on_another_fork_says_so_at_once(waited_s):
    member = Member()
    tick(member, waited_s)
    note_decision(member, 2, Decision.REFUSE_FORKED, has_quorum=True)
    assert tick(member) and member.waiting.members(1) == {1: Reason.FORKED}


def test_listed_peers_count_as_waiting_for_as_long_as_they_keep_asking():
    member = Member(4)
    note_decision(member, 2, Decision.WAIT_PEER_IS_NEW)
    note_decision(member, 3, Decision.WAIT_PEER_HAS_MOVED)
    note_decision(member, 4, Decision.ACCEPT)
    note_decision(member, STRANGER, Decision.WAIT_PEER_IS_NEW, has_quorum=True)
    tick(member, INTRODUCTION_TTL_S - 0.25)
    assert member.waiting.members(7) == {2: Reason.NEW, 3: Reason.MOVED}
    tick(member, 0.25)
    assert member.waiting.members(7) == {}


def test_a_provisional_voter_is_named_once_its_half_vote_has_elected_nobody():
    member = Member()
    member.raft.set_provisional([2])
    tick(member)
    assert member.waiting.members(1) == {}
    assert "half a vote" in advice_after(member)
    assert member.waiting.members(1) == {2: Reason.PROVISIONAL}


def test_a_stranger_without_a_quorum_does_not_hide_one_that_serves():
    member = Member()
    advice_after(member, (STRANGER, Decision.ACCEPT, True), (STRANGER + 1, Decision.ACCEPT))
    assert member.waiting.others_serve


@pytest.mark.parametrize("leader", [0, 2])
def test_only_a_member_without_a_leader_meets_its_peers_again(leader):
    member, meetings = Member(), []
    member.raft.leader = leader
    for _ in range(20):
        tick(member, 0.25)
        if member.waiting.take_due_reintroduction(member.now):
            meetings.append(member.now - NOW)
    assert meetings == ([] if leader else [REINTRODUCE_S + 0.25, 2 * (REINTRODUCE_S + 0.25)])
