"""The terms of applied entries tell forks apart at any age."""

from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.membership.cluster import Cluster
from kvstore.server.membership.terms import SOME_UNTAGGED, differ
from kvstore.server.storage.backend.memory import MemoryBackend

TAG = 1 << 40
FOUNDER = {"m": ("http://m:1",)}


@given(st.lists(st.tuples(st.integers(1, 4), st.booleans()), max_size=400))
def test_each_entry_from_the_first_tag_on_keeps_its_term_over_a_restart(leaders):
    backend, log = MemoryBackend(), [0]
    cluster = Cluster.bootstrap(backend, FOUNDER, "t")
    for number, (entries, tagged) in enumerate(leaders, 2):
        term = number + TAG * tagged
        cluster.terms.begin(len(log), term)
        log += [term] * entries
    first = next((index for index, term in enumerate(log) if term > TAG), len(log))
    for terms in (cluster.terms, Cluster.load(backend).terms):
        found = [terms.at(index) for index in range(len(log))]
        assert found == [SOME_UNTAGGED] * first + log[first:]
        assert not any(map(differ, found, log, strict=False))


def test_a_compacted_entry_without_a_tag_differs_only_from_tagged_ones():
    for one, other in combinations((SOME_UNTAGGED, 1, 2, TAG + 2, 2 * TAG + 2), 2):
        assert differ(one, other) == differ(other, one) == (one != SOME_UNTAGGED or other > TAG)


def test_a_restored_database_forgets_the_terms_of_its_former_log():
    backend = MemoryBackend()
    Cluster.bootstrap(backend, FOUNDER, "t").terms.begin(5, TAG + 2)
    Cluster.bootstrap(backend, FOUNDER, "t")
    assert Cluster.load(backend).terms.at(9) == SOME_UNTAGGED
