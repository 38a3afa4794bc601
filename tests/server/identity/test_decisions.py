"""The general rules of the table, for every combination of the facts, possible or not."""

from functools import cache
from itertools import product

import pytest

from kvstore.server.identity import advice
from kvstore.server.identity.decisions import Action, Decision, Facts, decide
from kvstore.server.identity.values import Relation
from tests.server.identity.remedies import check_remedy
from tests.server.identity.states import (
    BOTH,
    CLUSTER_INCARNATION,
    DIRECTORY,
    Member,
    directory,
    introduction,
)

ONE_FORK = (Relation.SAME_LOG, Relation.UNKNOWN)
ONE_CLUSTER_INCARNATION = (*ONE_FORK, Relation.FORKED)


@pytest.fixture(scope="module")
def table():
    """Return decision -> the combinations that lead to it."""
    found = {decision: [] for decision in Decision}
    for facts in map(Facts._make, product(Relation, *[BOTH] * (len(Facts._fields) - 1))):
        found[decide(facts)].append(facts)
    return found


def leading_to(table, *actions):
    return [facts for decision in table if decision.action in actions for facts in table[decision]]


def not_leading_to(table, *actions):
    return leading_to(table, *(set(Action) - set(actions)))


def share_a_cluster_incarnation(f):
    return f.is_admitted and f.peer_is_admitted and f.relation in ONE_CLUSTER_INCARNATION


def id_is_taken(f):
    return f.id_superseded or f.id_started


def is_in_doubt(f):
    has_rival = f.peer_id_taken or f.peer_id_in_use or f.peer_id_reassigned
    return has_rival or f.peer_may_be_a_clone or f.is_beside_original


# A good member is left alone.


def test_a_peer_without_a_quorum_never_stops_a_member_that_serves(table):
    for f in leading_to(table, Action.STOP):
        assert f.peer_has_quorum or not f.serves, f


def test_a_peer_without_a_cluster_incarnation_stops_nobody(table):
    for f in leading_to(table, Action.STOP):
        assert f.peer_is_admitted, f


def test_only_its_own_cluster_incarnation_stops_a_member_with_data(table):
    for f in leading_to(table, Action.STOP):
        assert f.is_empty or share_a_cluster_incarnation(f), f


def test_a_peer_that_may_be_outdated_stops_only_a_sole_voter_and_only_with_a_quorum(table):
    for f in filter(share_a_cluster_incarnation, leading_to(table, Action.STOP)):
        if f.serves or f.relation is not Relation.SAME_LOG:
            assert f.is_sole_voter and f.peer_has_quorum and f.id_superseded, f


def test_members_of_one_fork_accept_each_other_unless_an_id_is_in_doubt(table):
    for f in filter(share_a_cluster_incarnation, not_leading_to(table, Action.ACCEPT)):
        assert f.relation not in ONE_FORK or is_in_doubt(f) or f.id_superseded or f.id_in_use, f


def test_a_new_directory_whose_id_is_free_only_waits(table):
    for f in not_leading_to(table, Action.WAIT):
        assert (
            f.is_admitted
            or f.relation not in ONE_CLUSTER_INCARNATION
            or id_is_taken(f)
            or f.id_removed
        ), f


def test_a_join_can_be_repeated_on_an_empty_disk_until_the_member_has_started(table):
    for f in not_leading_to(table, Action.WAIT):
        if f.is_empty and not (f.is_admitted or f.serves) and f.relation in ONE_CLUSTER_INCARNATION:
            assert f.id_started or f.id_removed, f


def test_a_fact_that_is_left_out_casts_no_doubt():
    assert set(Facts._field_defaults.values()) == {False}


# A wrong member does no harm.


def test_two_cluster_incarnations_or_forks_never_accept_each_other(table):
    for f in leading_to(table, Action.ACCEPT):
        assert share_a_cluster_incarnation(f) and f.relation in ONE_FORK, f


def test_no_peer_is_accepted_while_an_id_may_have_two_holders(table):
    for f in leading_to(table, Action.ACCEPT):
        assert not is_in_doubt(f), f


def test_a_conflict_that_needs_an_operator_is_never_a_silent_wait(table):
    for f in leading_to(table, Action.WAIT):
        assert f.relation in ONE_CLUSTER_INCARNATION, f
        if f.is_admitted:
            assert f.relation in ONE_FORK and not (f.peer_id_taken or f.peer_id_in_use), f


def test_a_directory_never_seeks_admission_under_an_id_that_it_cannot_have(table):
    for f in table[Decision.WAIT_FOR_ADMISSION]:
        assert not f.peer_is_admitted or not (id_is_taken(f) or f.id_removed), f


def test_an_old_copy_or_a_duplicate_stops_before_it_serves(table):
    for f in filter(share_a_cluster_incarnation, not_leading_to(table, Action.STOP)):
        if f.relation is Relation.SAME_LOG and not f.serves:
            assert not (f.id_superseded or f.id_in_use), f


def test_an_old_copy_never_serves_alone_beside_the_quorum_of_its_cluster(table):
    for f in filter(share_a_cluster_incarnation, not_leading_to(table, Action.STOP)):
        assert not (f.id_superseded and f.is_sole_voter and f.peer_has_quorum), f


def test_an_empty_directory_in_the_place_of_a_member_stops_whenever_the_rules_above_allow(table):
    for f in not_leading_to(table, Action.STOP):
        may_be_stopped = f.is_empty and f.peer_is_admitted and (f.peer_has_quorum or not f.serves)
        if may_be_stopped and f.relation is Relation.OTHER_CLUSTER:
            assert not (f.id_started and f.is_sole_voter), f
        elif may_be_stopped and not share_a_cluster_incarnation(f):
            assert not f.id_started, f
            assert not f.id_removed or f.is_admitted or f.id_superseded, f


# The messages are true, and their advice works.

CLAIMED_BY_MESSAGE = {
    "WAIT_TO_REJOIN": lambda f: (
        f.is_empty and f.id_superseded and not (f.id_started or f.is_admitted)
    ),
    "WAIT_FOR_ADMISSION": lambda f: not f.is_admitted,
    "WAIT_PEER_IS_NEW": lambda f: f.is_admitted and not f.peer_is_admitted,
    "WAIT_PEER_HAS_MOVED": lambda f: f.peer_may_be_a_clone,
    "WAIT_ID_IS_REASSIGNED": lambda f: f.peer_id_reassigned,
    "WAIT_BESIDE_ORIGINAL": lambda f: f.is_beside_original,
    **{
        f"REFUSE_{relation.name}": lambda f, relation=relation: f.relation is relation
        for relation in Relation
    },
    "REFUSE_RESTORED_AGAIN": lambda f: f.peer_is_admitted and not f.is_admitted,
    "REFUSE_OTHER_DIRECTORY": lambda f: f.peer_id_taken,
    "REFUSE_DUPLICATE": lambda f: f.peer_id_in_use,
    "STOP_OTHER_CLUSTER": lambda f: (
        f.relation is Relation.OTHER_CLUSTER and f.is_sole_voter and id_is_taken(f)
    ),
    "STOP_SUPERSEDED": lambda f: f.id_superseded and share_a_cluster_incarnation(f),
    "STOP_DUPLICATE": lambda f: f.id_in_use and share_a_cluster_incarnation(f),
    "STOP_BOOTSTRAPPED": lambda f: id_is_taken(f) and f.relation is not Relation.OTHER_CLUSTER,
    "STOP_REMOVED": lambda f: f.id_removed and not f.is_admitted,
}


def test_every_decision_occurs_and_gives_a_reason_that_is_true(table):
    for decision, combinations in table.items():
        assert combinations, decision
        for f in combinations if decision is not Decision.ACCEPT else ():
            assert CLAIMED_BY_MESSAGE[decision.name](f), (decision, f)


def test_every_refusal_and_stop_has_advice_that_works_in_its_state(table):
    """The advice for a wait depends on all peers, so `test_waiting` checks it."""

    @cache
    def check(decision, is_admitted, peer_is_admitted, peer_has_quorum):
        view = Member(cluster_incarnation=CLUSTER_INCARNATION if is_admitted else None).view
        peer = directory(2, cluster_incarnation=CLUSTER_INCARNATION if peer_is_admitted else None)
        for has_quorum, reported in product(BOTH, [True] if peer_has_quorum else [False, None]):
            theirs = introduction(2, peer, has_quorum=reported)
            text = advice.explain(decision, view, theirs, DIRECTORY, has_quorum)
            assert bool(text) == (decision is not Decision.ACCEPT)  # the transport goes by that
            if decision.action in (Action.REFUSE, Action.STOP):
                check_remedy(text, others_serve=reported, has_quorum=has_quorum)

    for decision, combinations in table.items():
        for f in combinations:
            check(decision, f.is_admitted, f.peer_is_admitted, f.peer_has_quorum)
