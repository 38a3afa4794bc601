"""Each message names its facts, and only the remedies that work in the state that prints it."""

import re
from itertools import product

import pytest

from kvstore.server.identity import advice
from kvstore.server.identity.decisions import Decision
from kvstore.server.identity.values import (
    NO_DATA,
    UNNAMED,
    WHOLE_CLUSTER,
    ClusterIncarnation,
    Identity,
)
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.membership.terms import Position
from kvstore.server.node.bootstrap import FIRST_INDEX, FIRST_TERM
from tests.server.identity.states import BOTH, DIRECTORY, Member, introduction

URLS = ("http://a:1", "http://b:2")
FLAG_VALUE = "http://a:1,http://b:2"


def directory(cluster_incarnation=None, seed=NO_DATA, pledge=None):
    return Identity(9, DirectoryIncarnation(1, 1), cluster_incarnation, seed, pledge, URLS)


def explain(decision, serves=False, they_serve=None, own=None, other=None):
    view = Member(own_id=0xAB).view._replace(own=own or directory())
    theirs = introduction(2, other or directory(), has_quorum=they_serve)
    return advice.explain(decision, view, theirs, DIRECTORY, serves)


def check(text, *facts, replace_own=False, replace_other=False, force=False):
    """Check that the text has the facts in this order, and exactly these remedies."""
    assert re.search(".*".join(map(re.escape, facts)), text), text
    assert "None" not in text
    assert ("this member with --join and --join-replace" in text) == replace_own, text
    assert ("it with --join and --join-replace" in text) == replace_other, text
    assert ("--force-new-cluster" in text) == force, text


@pytest.mark.parametrize("others_serve", [True, False, None])
def test_a_lost_member_is_replaced_only_with_a_quorum_and_forced_only_without(others_serve):
    remedy = advice.if_lost(DIRECTORY, others_serve)
    remedies = {"replace_own": others_serve is not False, "force": not others_serve}
    assert (f"move {DIRECTORY} aside" in remedy) == remedies["replace_own"]
    text = explain(Decision.STOP_BOOTSTRAPPED, they_serve=others_serve)
    check(text, "member ab has already been bootstrapped", DIRECTORY, remedy, **remedies)
    text = explain(Decision.STOP_SUPERSEDED, they_serve=others_serve)
    check(text, "member ab ", DIRECTORY, remedy, **remedies)


def test_a_member_that_exits_names_its_id_and_its_directory():
    check(explain(Decision.STOP_DUPLICATE), "member ab ", DIRECTORY, "--name")
    check(explain(Decision.STOP_REMOVED), "(ab)", DIRECTORY, "--join")


def test_a_member_of_a_new_cluster_that_exits_says_where_the_old_cluster_runs():
    for decision in (Decision.STOP_OTHER_CLUSTER, Decision.STOP_BOOTSTRAPPED):
        text = explain(decision, they_serve=True, own=directory(ClusterIncarnation(1)))
        check(text, "member ab ", DIRECTORY, f"{FLAG_VALUE} is obsolete", replace_own=True)


def test_a_member_is_told_to_join_only_a_side_that_serves():
    for serves, they_serve in product(BOTH, BOTH):
        check(
            explain(Decision.REFUSE_OTHER_DIRECTORY, serves),
            "another data directory",
            replace_other=serves,
        )
        check(
            explain(Decision.REFUSE_RESTORED_AGAIN, serves, they_serve),
            "snapshot",
            replace_own=they_serve,
        )
        text = explain(Decision.REFUSE_FORKED, serves, they_serve)
        check(text, FLAG_VALUE, "branches", replace_other=serves)
        assert ("export" in text) == (serves and they_serve)
    check(advice.forked_from_quorum(DIRECTORY, URLS), *URLS, DIRECTORY, replace_own=True)


DESCRIPTIONS = {
    directory(ClusterIncarnation(0xAB)): "history 00000000000000ab",
    directory(ClusterIncarnation(0xCD)): "history 00000000000000cd",
    directory(UNNAMED): "earlier release",
    directory(seed="5eed"): "restored data 5eed",
    directory(): "is empty",
}


def test_a_conflict_describes_the_data_of_both_sides_and_how_to_keep_that_of_one_that_serves():
    for own, other, serves, they_serve in product(DESCRIPTIONS, DESCRIPTIONS, BOTH, BOTH):
        restores = not (own.cluster_incarnation and other.cluster_incarnation)
        decision = (
            Decision.REFUSE_OTHER_SEED if restores else Decision.REFUSE_OTHER_CLUSTER_INCARNATION
        )
        text = explain(decision, serves, they_serve, own, other)
        facts = DESCRIPTIONS[other], "this member", DESCRIPTIONS[own]
        check(text, *facts, replace_own=they_serve, replace_other=serves)
        assert ("same snapshot" in text) == restores
        assert ("discard" in text) == (restores and they_serve and not serves)


def test_without_a_quorum_the_newest_data_wins_unless_there_are_forks():
    for forks in BOTH:
        text = advice.no_quorum(3, 17, diverged=forks)
        check(text, "term 3, index 17", force=True)
        assert ("newest" in text, "you want to keep" in text) == (not forks, forks)


def test_a_new_directory_says_whom_it_waits_for():
    for seed, pledge, exists, serve in product((None, NO_DATA, "s"), (None, (0xAB, 7)), BOTH, BOTH):
        own = directory(seed=seed, pledge=pledge)
        text = advice.not_admitted(own, cluster_exists=exists, others_serve=serve)
        if seed is None or exists:
            check(text, "waiting for the cluster", force=not serve)
        else:
            check(text, "member ab " if pledge else "--initial-cluster")


def test_a_directory_that_has_met_its_cluster_says_how_to_begin_again_unless_that_serves():
    own = directory(pledge=(WHOLE_CLUSTER, 7))
    for serve in BOTH:
        text = advice.not_admitted(own, cluster_exists=False, others_serve=serve)
        check(text, "waiting for the cluster", force=not serve)
        assert ("start them empty with their usual flags" in text) == (not serve)


def test_a_move_is_reported_with_its_urls_ids_and_commands():
    update = advice.update_steps(0xAB, ["http://new:1"], [])
    check(advice.listed_elsewhere(URLS, update), FLAG_VALUE, update)
    member = Member()
    member.cluster.update(1, URLS)
    check(
        advice.moved(member.view, others_serve=False),
        f"--initial-advertise-peer-urls={FLAG_VALUE} ",
    )
    check(advice.others_have_moved([0xCD, 0xAB]), "ab, cd")


def test_an_update_makes_space_for_each_url_that_another_member_is_listed_at():
    names = {0xAB: "own", 0x1D: "m2", 0xEF: ""}
    for urls in product((*URLS, "http://c:3"), repeat=3):
        members = [
            MemberInfo(i, names[i], (url, "http://d:4")) for i, url in zip(names, urls, strict=True)
        ]
        in_the_way = [each for each in members[1:] if each.peer_urls[0] in URLS]
        text = advice.update_steps(0xAB, URLS, members)
        check(text, *(each.name or "another member" for each in in_the_way))
        assert re.findall(r"`kvstore member update (\w+) --peer-urls=(\S+)`", text) == [
            ("ab", FLAG_VALUE),
            *((f"{each.id:x}", f"unix://{each.id:x}:1") for each in in_the_way),
        ]


def test_founders_that_have_committed_nothing_are_not_told_to_export_keys():
    view = Member().view._replace(own=directory(ClusterIncarnation(1, founders=((1, 1),))))
    rival = ClusterIncarnation(2, founders=((2, 1),))
    for own_commit, their_commit in product((FIRST_INDEX, FIRST_INDEX + 1), repeat=2):
        view.raft.log.commit_index = own_commit
        committed = Position(their_commit, FIRST_TERM)
        theirs = introduction(2, directory(rival), committed=committed)
        decision = Decision.REFUSE_OTHER_CLUSTER_INCARNATION
        text = advice.explain(decision, view, theirs, DIRECTORY, has_quorum=False)
        assert ("export" in text) == (max(own_commit, their_commit) > FIRST_INDEX)
