"""The rules of identities, and the founders' agreement on a history."""

from dataclasses import replace
from itertools import count, permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.members.cluster import Cluster
from kvstore.server.members.founding import SEEN_S, Founding
from kvstore.server.members.identity import (
    NO_DATA,
    UNNAMED,
    Claim,
    Conflict,
    History,
    Identity,
    Introduction,
    conflict_between,
    decode_identity,
    decode_introduction,
    encode,
    is_taken,
)
from kvstore.server.peer.processes import HEAD_START_S, SILENT_S, Processes
from kvstore.server.peer.stats import MAX_REFUSED, REFUSED_S, Stats
from kvstore.server.storage.backend.memory import MemoryBackend


def directory(history=None, seed=NO_DATA, token=1):
    return Identity(9, Claim(1, token), history, seed)


EMPTY, RESTORED, JOINER = directory(), directory(seed="s"), directory(seed=None)
FOUNDED, EARLIER = directory(History(1)), directory(UNNAMED)
UPGRADED = directory(History(3, inherited=True))


@pytest.mark.parametrize(
    ("one", "other", "conflict"),
    [
        (FOUNDED, FOUNDED, None),
        (FOUNDED, directory(History(2)), Conflict.HISTORY),
        (FOUNDED, EARLIER, Conflict.HISTORY),
        (UPGRADED, EARLIER, None),
        (UPGRADED, directory(History(4, inherited=True)), Conflict.HISTORY),
        (EMPTY, FOUNDED, None),
        (EMPTY, RESTORED, Conflict.SNAPSHOT),
        (EMPTY, directory(History(2, seed="s")), Conflict.SNAPSHOT),
        (RESTORED, directory(History(2, seed="s")), None),
        (RESTORED, directory(seed="t"), Conflict.SNAPSHOT),
        (RESTORED, EARLIER, Conflict.SNAPSHOT),
        (JOINER, directory(History(2, seed="s")), None),
    ],
)
def test_both_sides_find_the_same_conflict(one, other, conflict):
    assert conflict_between(one, other) is conflict_between(other, one) is conflict


def test_an_id_is_taken_by_a_later_or_rival_claim_and_by_a_start_without_one():
    second = replace(FOUNDED, claim=Claim(2, 7))
    for recorded, taken in (((1, 5), False), ((2, 7), False), ((2, 8), True), ((3, 7), True)):
        assert is_taken(second, Claim(*recorded), started=True) == taken
    assert is_taken(EMPTY, None, started=True)
    assert not is_taken(EMPTY, None, started=False) and not is_taken(EARLIER, None, started=True)


def test_a_directory_that_has_overtaken_the_recorded_number_is_known_by_its_earlier_tokens():
    third = replace(FOUNDED, claim=Claim(3, 30), earlier=(20, 10))
    assert not any(third.is_superseded_by(Claim(n, 10 * n)) for n in (1, 2, 3))
    assert all(third.is_superseded_by(Claim(n, 99)) for n in (1, 2, 3, 4))


def test_the_first_claim_of_each_number_wins_and_is_stored():
    backend = MemoryBackend()
    cluster = Cluster.bootstrap(backend, {"a": ("http://a:1",), "b": ("http://b:1",)}, "t")
    a, b = cluster.members
    cluster.publish(b, "b", ())
    for member, claim, new in ((a, (1, 5), True), (a, (1, 6), True), (b, (1, 7), True)):
        cluster.record_claim(member, Claim(*claim), new)
    cluster.publish(a, "a", ())
    assert [info.claim for info in cluster.members.values()] == [(1, 5), None]
    for claim in ((2, 8), (2, 9), (1, 5)):
        cluster.record_claim(a, Claim(*claim), False)
    loaded = Cluster.load(backend)
    assert (loaded.members[a].claim, loaded.first_token) == ((2, 8), 5)


def test_identities_and_introductions_come_back_and_nothing_else_is_read():
    history = History(2**64 - 1, seed="s", founders=((1, 2), (3, 4)))
    identity = Identity(5, Claim(6, 7), history, None, (8, 9), ("http://a:1",), True, (1, 2))
    introduction = Introduction(identity, 1, Claim(2, 3), 4, 5, True, True, 6)
    assert decode_identity(encode(identity)) == identity
    assert decode_introduction(encode(introduction)) == introduction
    for bad in (b"", b"[]", b"{}", encode(identity).replace(b"[6,7]", b"[6,-7]")):
        for decode in (decode_identity, decode_introduction):
            with pytest.raises(ValueError):  # noqa: PT011 - the texts are those of the parser
                decode(bad)


class Founders:
    """Founders that meet one pair at a time. A member of a history admits those that it names."""

    def __init__(self, size):
        self.ids = range(1, size + 1)
        self.own = {i: directory(token=100 + i) for i in self.ids}
        self.views = {i: Founding(i, self.ids) for i in self.ids}
        self.draws = count(1)

    def hear(self, one, other):
        own, theirs = self.own[one], self.own[other]
        if own.history is not None:
            return
        if theirs.history is not None:
            if (one, own.claim.token) in theirs.history.founders:
                self.own[one] = replace(own, history=theirs.history)
                return
            self.views[one].put_off(0.0)
        self.views[one].see(other, theirs, 0.0)
        self.own[one] = self.views[one].step(own, 0.0, self.draws.__next__)


@given(st.data(), st.integers(2, 7))
def test_founders_draw_one_history_whatever_the_order_of_meetings_and_crashes(data, size):
    founders = Founders(size)
    pairs = list(permutations(founders.ids, 2))
    meetings = st.lists(st.tuples(st.sampled_from(pairs), st.booleans()))
    for (one, other), crash in data.draw(meetings):
        founders.hear(one, other)
        if crash:
            founders.views[one] = Founding(one, founders.ids)
    for pair in data.draw(st.permutations(pairs)) * size * 2:
        founders.hear(*pair)
    histories = [own.history.id for own in founders.own.values() if own.history]
    assert set(histories) == {1} and len(histories) > size // 2


def test_a_founder_needs_a_majority_that_it_has_seen_lately():
    view, pledged = Founding(1, (1, 2, 3)), replace(directory(token=2), pledge=(1, 1))
    view.see(9, pledged, 0.0)
    assert view.step(EMPTY, 0.0, lambda: 7) == EMPTY
    view.see(2, pledged, 0.0)
    assert view.step(EMPTY, SEEN_S, lambda: 7) == EMPTY
    assert view.step(EMPTY, 0.0, lambda: 7).history == History(7, founders=((1, 1), (2, 2)))


def test_a_process_that_only_dials_in_is_preferred_once_nobody_answers_at_the_listed_url():
    now = [0.0]
    processes = Processes(Stats(), lambda: now[0])
    processes.see(1, 11, listed=False)
    assert not processes.is_preferred(1, 11)
    now[0] = HEAD_START_S
    assert processes.is_preferred(1, 11)
    processes.see(1, 22, listed=True)
    assert processes.is_preferred(1, 22) and not processes.is_preferred(1, 11)


def test_a_connected_process_keeps_others_out_until_it_falls_silent():
    now, stats = [0.0], Stats()
    processes = Processes(stats, lambda: now[0])
    processes.accept(1, 11)
    assert processes.living(1) == 0
    stats.connect(1, 0.0)
    now[0] = 2 * SILENT_S
    stats.received[1] += 1
    processes.tick()
    assert processes.living(1) == 11
    now[0] += SILENT_S
    assert processes.living(1) == 0


def test_the_process_of_a_stranger_that_has_gone_is_forgotten():
    now, stats = [0.0], Stats()
    processes = Processes(stats, lambda: now[0])
    for peer in (1, 2, 3):
        processes.accept(peer, 10 + peer)
    stats.connect(2, 0.0)
    now[0] = SILENT_S
    processes.forget_all_but({1})
    assert stats.processes == {1: 11, 2: 12}


def test_refusals_are_reported_for_a_while_and_only_so_many():
    stats = Stats()
    for peer in range(MAX_REFUSED + 1):
        stats.refuse(peer, Conflict.HISTORY, 0.0)
    assert len(stats.refused(0.0)) == MAX_REFUSED and stats.refused(REFUSED_S) == []
