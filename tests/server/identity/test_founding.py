"""The founders' agreement on a cluster incarnation."""

from dataclasses import replace
from itertools import count, permutations, product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.identity.founding import PLEDGE_S, Founding, has_lost_founding
from kvstore.server.identity.values import (
    FORCED,
    INTRODUCTION_TTL_S,
    NO_DATA,
    UNNAMED,
    ClusterIncarnation,
    Identity,
    Introduction,
)
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.membership.terms import Position
from kvstore.server.node.bootstrap import FIRST_INDEX, FIRST_TERM

NOW = 100.0


def founder(member, **fields):
    return replace(Identity(9, DirectoryIncarnation(1, 100 + member), None, "s"), **fields)


def pledge_to(member):
    return member, 100 + member


def draw():
    return 7


class Founders:
    """Founders that meet one pair at a time. A member of a cluster incarnation admits those that it
    names."""

    def __init__(self, size):
        self.ids = range(1, size + 1)
        self.own = {i: founder(i, seed=NO_DATA) for i in self.ids}
        self.draw = count(1).__next__
        self.views = {i: Founding(i, self.ids, self.draw) for i in self.ids}

    def note_decision(self, one, other):
        own, theirs = self.own[one], self.own[other]
        if own.cluster_incarnation is not None:
            return
        if theirs.cluster_incarnation is not None:
            if (one, own.dir_incarnation.nonce) in theirs.cluster_incarnation.founders:
                self.own[one] = replace(own, cluster_incarnation=theirs.cluster_incarnation)
                return
            self.views[one].postpone(0.0)
        self.views[one].note_introduction(other, theirs, 0.0)
        self.own[one] = self.views[one].step(own, 0.0)


@given(st.data(), st.integers(2, 7))
def test_founders_draw_one_cluster_incarnation_whatever_the_order_of_meetings_and_crashes(
    data, size
):
    founders = Founders(size)
    pairs = list(permutations(founders.ids, 2))
    meetings = st.lists(st.tuples(st.sampled_from(pairs), st.booleans()))
    for (one, other), crash in data.draw(meetings):
        founders.note_decision(one, other)
        if crash:
            founders.views[one] = Founding(one, founders.ids, founders.draw)
    for pair in data.draw(st.permutations(pairs)) * size * 2:
        founders.note_decision(*pair)
    cluster_incarnations = [
        own.cluster_incarnation.id for own in founders.own.values() if own.cluster_incarnation
    ]
    assert set(cluster_incarnations) == {1} and len(cluster_incarnations) > size // 2


@pytest.mark.parametrize("size", range(1, 6))
def test_a_founder_that_sees_a_majority_pledges_to_the_lowest_or_founds_with_their_pledges(size):
    ids, own_id = range(1, size + 1), size // 2 + 1
    own, others = founder(own_id), [each for each in ids if each != own_id]
    free, loyal = {}, {"pledge": pledge_to(own_id)}
    counted = (free, loyal, {"pledge": (own_id, 999)})
    ignored = (
        None,
        loyal | {"seed": NO_DATA},
        loyal | {"seed": None},
        loyal | {"cluster_incarnation": ClusterIncarnation(3)},
    )
    for states in product(counted + ignored, repeat=len(others)):
        view, present = Founding(own_id, ids, draw), {own_id: free}
        view.note_introduction(9, founder(9, **loyal), NOW)
        for peer, state in zip(others, states, strict=True):
            if state is not None:
                view.note_introduction(peer, founder(peer, **state), NOW)
            if state in counted:
                present[peer] = state
        lowest = min(member for member, state in present.items() if state is free)
        expected = own
        if lowest < own_id and 2 * len(present) > size:
            expected = replace(own, pledge=pledge_to(lowest))
        elif 2 * (1 + states.count(loyal)) > size:
            named = tuple(map(pledge_to, sorted(present)))
            expected = replace(
                own,
                cluster_incarnation=ClusterIncarnation(7, seed="s", founders=named),
            )
        assert view.step(own, NOW) == expected, states


def test_a_member_that_joins_founds_nothing():
    joiner = founder(1, seed=None)
    assert Founding(1, [1], draw).step(joiner, NOW) == joiner


def test_an_introduction_counts_and_a_founding_is_put_off_only_for_a_while():
    for age_s in (0, INTRODUCTION_TTL_S - 0.25, INTRODUCTION_TTL_S, INTRODUCTION_TTL_S + 1):
        recent = age_s < INTRODUCTION_TTL_S
        seeing, waiting = Founding(1, (1, 2, 3), draw), Founding(1, [1], draw)
        seeing.note_introduction(2, founder(2, pledge=pledge_to(1)), NOW)
        waiting.postpone(NOW)
        assert bool(seeing.step(founder(1), NOW + age_s).cluster_incarnation) == recent
        assert bool(waiting.step(founder(1), NOW + age_s).cluster_incarnation) != recent
        assert waiting.is_postponed(NOW + age_s) == recent


def test_a_pledge_ends_early_only_when_its_receiver_is_seen_to_have_given_up_or_finished():
    own = founder(3, pledge=pledge_to(2))
    endings = (
        {"dir_incarnation": DirectoryIncarnation(1, 999)},
        {"pledge": pledge_to(1)},
        {"cluster_incarnation": ClusterIncarnation(3)},
    )
    for state, age_s, size in product(({}, *endings), (0, INTRODUCTION_TTL_S), (3, 7)):
        view = Founding(3, range(1, size + 1), draw)
        view.note_introduction(1, founder(1), NOW)
        view.note_introduction(2, founder(2, **state), NOW - age_s)
        released = founder(3, pledge=pledge_to(1) if size == 3 else None)
        assert view.step(own, NOW) == (released if state and not age_s else own)


@pytest.mark.parametrize(("election_s", "lapse_s"), [(0.1, PLEDGE_S), (1, PLEDGE_S), (5, 50)])
def test_a_pledge_lapses_once_its_receiver_has_been_silent_for_long(election_s, lapse_s):
    own, view = founder(3, pledge=pledge_to(1)), Founding(3, (1, 2, 3), draw, election_s)
    assert view.step(own, NOW) == own
    last_seen = NOW + 10 * lapse_s
    view.note_introduction(1, founder(1), last_seen)
    assert view.step(own, last_seen) == view.step(own, last_seen + lapse_s - 0.25) == own
    view.note_introduction(2, founder(2), last_seen + lapse_s)
    renewed = view.step(own, last_seen + lapse_s)
    assert renewed == view.step(renewed, last_seen + lapse_s + 1) == founder(3, pledge=pledge_to(2))


def test_a_founder_that_has_pledged_no_longer_counts_on_the_pledges_that_it_had():
    view = Founding(2, (1, 2, 3), draw)
    view.note_introduction(3, founder(3, pledge=pledge_to(2)), NOW)
    view.note_introduction(1, founder(1), NOW)
    pledged = view.step(founder(2), NOW)
    view.note_introduction(1, founder(1, cluster_incarnation=ClusterIncarnation(3)), NOW)
    assert view.step(pledged, NOW) == founder(2)


DRAWN = ClusterIncarnation(7, seed="s", founders=(pledge_to(1), pledge_to(2)))
RIVAL = replace(DRAWN, id=8, founders=(pledge_to(2), pledge_to(3)))


def gives_up(own=DRAWN, last_index=FIRST_INDEX, rival=RIVAL, **report):
    report = {"committed": Position(FIRST_INDEX + 1, FIRST_TERM + 1)} | report
    winner = Introduction(founder(2, cluster_incarnation=rival), process=20, **report)
    return has_lost_founding(1, founder(1, cluster_incarnation=own), last_index, winner)


def test_a_founder_with_an_empty_log_gives_up_for_a_founding_that_has_committed():
    assert gives_up()
    assert gives_up(recorded=founder(1).dir_incarnation)


@pytest.mark.parametrize(
    "difference",
    [
        pytest.param({"last_index": FIRST_INDEX + 1}, id="it has stored an entry"),
        pytest.param({"own": None}, id="it has no incarnation"),
        pytest.param({"own": replace(DRAWN, founders=((1, 999),))}, id="it was admitted later"),
        pytest.param({"rival": DRAWN}, id="the peer has the same incarnation"),
        pytest.param({"rival": None}, id="the peer has no incarnation"),
        pytest.param({"rival": replace(RIVAL, seed=NO_DATA)}, id="the peer began with other data"),
        pytest.param({"rival": ClusterIncarnation(8, seed=FORCED)}, id="the peer was forced"),
        pytest.param({"rival": UNNAMED}, id="the peer was upgraded"),
        pytest.param({"committed": Position(FIRST_INDEX, FIRST_TERM)}, id="nothing is committed"),
        pytest.param({"started": True}, id="its id has served"),
        pytest.param({"removed": True}, id="its id was removed"),
        pytest.param({"recorded": DirectoryIncarnation(1, 999)}, id="its id is another's"),
    ],
)
def test_a_founder_keeps_its_incarnation_in_any_other_case(difference):
    assert not gives_up(**difference)
