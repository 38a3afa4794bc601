"""The rules by which identities and incarnations compare."""

from dataclasses import replace
from itertools import product

import pytest

from kvstore.server.identity.values import (
    NO_DATA,
    UNNAMED,
    ClusterIncarnation,
    Identity,
    Relation,
)
from kvstore.server.membership.cluster import Cluster
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.storage.backend.memory import MemoryBackend


def directory(cluster_incarnation=None, seed=NO_DATA):
    return Identity(9, DirectoryIncarnation(1, 1), cluster_incarnation, seed)


EMPTY, RESTORED, JOINER = directory(), directory(seed="s"), directory(seed=None)
FOUNDED, EARLIER = directory(ClusterIncarnation(1)), directory(UNNAMED)
UPGRADED = directory(ClusterIncarnation(3, inherited=True))


@pytest.mark.parametrize(
    ("one", "other", "relation"),
    [
        (FOUNDED, FOUNDED, Relation.UNKNOWN),
        (FOUNDED, directory(ClusterIncarnation(1, founders=((1, 2),))), Relation.UNKNOWN),
        (EARLIER, EARLIER, Relation.UNKNOWN),
        (JOINER, JOINER, Relation.UNKNOWN),
        (FOUNDED, directory(ClusterIncarnation(2)), Relation.OTHER_CLUSTER_INCARNATION),
        (FOUNDED, EARLIER, Relation.OTHER_CLUSTER_INCARNATION),
        (UPGRADED, EARLIER, Relation.UNKNOWN),
        (
            UPGRADED,
            directory(ClusterIncarnation(4, inherited=True)),
            Relation.OTHER_CLUSTER_INCARNATION,
        ),
        (EMPTY, FOUNDED, Relation.UNKNOWN),
        (EMPTY, RESTORED, Relation.OTHER_SEED),
        (EMPTY, directory(ClusterIncarnation(2, seed="s")), Relation.OTHER_SEED),
        (RESTORED, directory(ClusterIncarnation(2, seed="s")), Relation.UNKNOWN),
        (RESTORED, directory(seed="t"), Relation.OTHER_SEED),
        (RESTORED, EARLIER, Relation.OTHER_SEED),
        (JOINER, directory(ClusterIncarnation(2, seed="s")), Relation.UNKNOWN),
    ],
)
def test_both_sides_find_the_same_relation(one, other, relation):
    assert one.relation_to(other) is other.relation_to(one) is relation


def test_a_directory_is_superseded_by_every_incarnation_that_it_knows_not_to_have_made():
    made = [DirectoryIncarnation(number, 10 * number) for number in range(1, 5)]
    for remembered, number, nonce in product(range(4), range(1, 7), range(10, 70, 10)):
        own = replace(FOUNDED, dir_incarnation=made[-1], earlier=(30, 20, 10)[:remembered])
        recorded, forgotten = DirectoryIncarnation(number, nonce), number < 4 - remembered
        expected = recorded not in made and not forgotten
        assert own.is_superseded_by(recorded) == expected
        for started in (False, True):
            assert own.is_id_taken(recorded, started=started) == expected
            assert not own.is_id_taken(None, started=started)


def test_directory_without_a_cluster_gets_an_id_that_has_started_only_by_its_recorded_incarnation():
    for started in (False, True):
        assert EMPTY.is_id_taken(None, started=started) == started
        assert not EMPTY.is_id_taken(EMPTY.dir_incarnation, started=started)
        assert EMPTY.is_id_taken(DirectoryIncarnation(1, 2), started=started)
        assert not EARLIER.is_id_taken(None, started=started)


def test_the_first_incarnation_of_each_number_wins_and_is_stored():
    backend = MemoryBackend()
    cluster = Cluster.bootstrap(backend, {"a": ("http://a:1",), "b": ("http://b:1",)}, "t")
    a, b = cluster.members
    cluster.publish(b, "b", ())
    for member, dir_incarnation, new in ((a, (1, 5), True), (a, (1, 6), True), (b, (1, 7), True)):
        cluster.record_dir_incarnation(member, DirectoryIncarnation(*dir_incarnation), new)
    cluster.publish(a, "a", ())
    assert [info.dir_incarnation for info in cluster.members.values()] == [(1, 5), None]
    for dir_incarnation in ((2, 8), (2, 9), (1, 5)):
        cluster.record_dir_incarnation(a, DirectoryIncarnation(*dir_incarnation), False)
    loaded = Cluster.load(backend)
    assert (loaded.members[a].dir_incarnation, loaded.first_nonce) == ((2, 8), 5)
