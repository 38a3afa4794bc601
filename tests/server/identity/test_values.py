"""The rules of identities, and which process of a member counts."""

from dataclasses import replace
from itertools import product

import pytest

from kvstore.server.identity.processes import HEAD_START_S, SILENT_S, Processes
from kvstore.server.identity.values import (
    NO_DATA,
    UNNAMED,
    Conflict,
    History,
    Identity,
    conflict_between,
    is_taken,
)
from kvstore.server.members.claim import Claim
from kvstore.server.members.cluster import Cluster
from kvstore.server.peer.stats import MAX_REFUSED, REFUSED_S, Stats
from kvstore.server.storage.backend.memory import MemoryBackend


def directory(history=None, seed=NO_DATA):
    return Identity(9, Claim(1, 1), history, seed)


EMPTY, RESTORED, JOINER = directory(), directory(seed="s"), directory(seed=None)
FOUNDED, EARLIER = directory(History(1)), directory(UNNAMED)
UPGRADED = directory(History(3, inherited=True))


@pytest.mark.parametrize(
    ("one", "other", "conflict"),
    [
        (FOUNDED, FOUNDED, None),
        (FOUNDED, directory(History(1, level=5)), None),
        (EARLIER, EARLIER, None),
        (JOINER, JOINER, None),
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


def test_a_directory_is_superseded_by_every_claim_that_it_knows_not_to_have_made():
    made = [Claim(number, 10 * number) for number in range(1, 5)]
    for remembered, number, token in product(range(4), range(1, 7), range(10, 70, 10)):
        own = replace(FOUNDED, claim=made[-1], earlier=(30, 20, 10)[:remembered])
        recorded, forgotten = Claim(number, token), number < 4 - remembered
        expected = recorded not in made and not forgotten
        assert own.is_superseded_by(recorded) == expected
        for started in (False, True):
            assert is_taken(own, recorded, started=started) == expected
            assert not is_taken(own, None, started=started)


def test_a_directory_without_a_history_gets_an_id_that_has_started_only_by_its_recorded_claim():
    for started in (False, True):
        assert is_taken(EMPTY, None, started=started) == started
        assert not is_taken(EMPTY, EMPTY.claim, started=started)
        assert is_taken(EMPTY, Claim(1, 2), started=started)
        assert not is_taken(EARLIER, None, started=started)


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
