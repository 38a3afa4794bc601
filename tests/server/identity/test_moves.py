"""A directory under new URLs takes part only once it cannot be a stale copy, or with a majority."""

from dataclasses import replace
from itertools import product

import pytest

from kvstore.server.config.config import DEFAULT_LISTEN_PEER_URL, Config
from kvstore.server.identity.moves import MAX_RELAYED_URLS, MAX_URL_BYTES, urls_to_relay
from kvstore.server.identity.processes import HEAD_START_S
from kvstore.server.identity.values import INTRODUCTION_TTL_S
from tests.server.identity.states import (
    BOTH,
    NEW_URLS,
    STRANGER,
    Member,
    dir_incarnation,
    directory,
    introduction,
    moved,
    urls,
)


def dial_in(member, *peers):
    """Let the peers call for so long that nobody is expected at their listed URLs any more."""
    for peer in peers:
        member.processes.note_introduction(peer, 10 * peer, listed=False)
    member.now += HEAD_START_S


def waits(member, peer, identity=None):
    theirs = introduction(peer, identity or moved(peer))
    result = member.moves.must_wait(member.view, peer, theirs)
    member.moves.note_introduction(member.view, peer, theirs)
    return result


EXPLANATIONS = {
    "its claim is recorded": lambda m: m.cluster.record_dir_incarnation(
        2, dir_incarnation(2, 2), False
    ),
    "its URL is listed": lambda m: m.cluster.update(2, NEW_URLS[1:]),
    "it answers at the listed URL": lambda m: m.processes.note_introduction(2, 20, listed=True),
    "it is connected": lambda m: m.connect(2),
    "it has a grant": lambda m: m.admissions.add(m.view, 2, moved(2)),
    "it is not a member": lambda m: m.cluster.remove(2),
}


@pytest.mark.parametrize("explanation", EXPLANATIONS)
def test_a_moved_directory_waits_until_its_move_is_explained(explanation):
    member = Member(4)
    assert waits(member, 2)
    EXPLANATIONS[explanation](member)
    assert not waits(member, 2)


@pytest.mark.parametrize("size", range(2, 7))
def test_moved_directories_go_on_by_themselves_only_as_a_majority_of_the_voters(size):
    for has_moved_too, learners in product(BOTH, ((), (2,))):
        member, peers = Member(size, learners=learners), range(2, size + 1)
        member.own = moved(1) if has_moved_too else member.own
        dial_in(member, *peers)
        for count, peer in enumerate(peers, 1 + has_moved_too - len(learners)):
            assert waits(member, peer) == (count <= (size - len(learners)) // 2)


@pytest.mark.parametrize("order", [(2, 3), (3, 2)])
@pytest.mark.parametrize("original", ["ended", "itself", "silent", "at the listed URL"])
def test_a_clone_does_not_count_while_its_original_may_run(original, order):
    member = Member()
    dial_in(member, 2, 3)
    if original == "at the listed URL":
        member.processes.note_introduction(2, 21, listed=True)
    else:
        member.processes.accept(2, 20 if original == "itself" else 21)
    if original == "ended":
        member.stats.ended.add(2)
    assert [waits(member, peer) for peer in order] == [True, original not in ("ended", "itself")]


def test_a_move_counts_while_its_directory_is_there_and_its_incarnation_is_not_recorded():
    for age_s, connected, recorded in product(
        (INTRODUCTION_TTL_S - 0.25, INTRODUCTION_TTL_S), BOTH, BOTH
    ):
        member = Member()
        dial_in(member, 2, 3)
        assert waits(member, 2)
        member.now += age_s
        if connected:
            member.connect(2)
        if recorded:
            member.cluster.record_dir_incarnation(2, dir_incarnation(2, 2), False)
        assert waits(member, 3) == (recorded or not (connected or age_s < INTRODUCTION_TTL_S))


@pytest.mark.parametrize("fields", [{"moved": False}, {"cluster_incarnation": None}])
def test_a_directory_that_has_not_moved_with_data_completes_no_majority(fields):
    member = Member()
    dial_in(member, 2, 3)
    assert not waits(member, 2, replace(moved(2), **fields))
    assert waits(member, 3)


def test_a_moved_member_looks_for_peers_where_others_its_flag_or_a_swap_suggest():
    for own_urls, flag_is_updated in product((NEW_URLS, urls(2)), BOTH):
        member = Member(urls=own_urls)
        flag = (("m1", own_urls if flag_is_updated else urls(1)), ("m2", ("http://flag:1",)))
        for passed_on in ((2, "http://told:1"), (STRANGER, "http://x:1")):
            member.moves.note_urls(member.view, introduction(3, elsewhere=(passed_on,)))

        found = member.moves.other_urls(member.view, Config(name="m1", initial_cluster=flag))

        swaps = [*urls(1), *urls(3)] if own_urls == urls(2) else []
        assert found[2] == ["http://told:1", *["http://flag:1"] * flag_is_updated, *swaps]
        assert found[3] == swaps


@pytest.mark.parametrize("own_urls", [urls(1), (DEFAULT_LISTEN_PEER_URL,)])
def test_a_member_that_has_not_moved_keeps_no_other_urls(own_urls):
    member = Member(urls=own_urls)
    member.moves.note_urls(member.view, introduction(3, elsewhere=((2, "http://told:1"),)))
    assert member.moves.other_urls(member.view, Config()) == {}
    member.cluster.update(1, NEW_URLS)
    member.own = directory(1)
    assert member.moves.other_urls(member.view, Config())[2] == []


def test_only_real_urls_are_passed_on_and_only_as_many_as_fit():
    longest = "x" * MAX_URL_BYTES
    given = ((), (DEFAULT_LISTEN_PEER_URL,), (longest + "x",), (longest,), NEW_URLS)
    accepted = {peer: directory(peer, urls=each) for peer, each in enumerate(given)}
    assert urls_to_relay(accepted) == ((3, longest), (4, NEW_URLS[0]))
    many = {peer: directory(peer) for peer in range(MAX_RELAYED_URLS + 1)}
    assert len(urls_to_relay(many)) == MAX_RELAYED_URLS
