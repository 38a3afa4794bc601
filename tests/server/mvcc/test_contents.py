"""What a store finds when it reads its backend again is what it had."""

from __future__ import annotations

import hypothesis.strategies as st
from hypothesis import given

from kvstore.server.mvcc.contents import load_steps
from kvstore.server.mvcc.steps import drain
from kvstore.server.mvcc.store import Store
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.mvcc.contents import Put, described, write

KEYS = (b"a", b"\x18\x18 ", b"k" * 127, b"k" * 128, b"k" * 300)
VALUES = (b"", b"*", b"0\x01", b"v" * 127, b"v" * 128, b"v" * 16_383, b"v" * 16_384)


puts = st.tuples(st.sampled_from(KEYS), st.sampled_from(VALUES), st.sampled_from((0, 0, 1, 2**62)))
transactions = st.lists(st.lists(puts | st.sampled_from(KEYS), max_size=4), max_size=40)


@given(transactions, st.integers(0, 40))
def test_a_store_finds_its_index_and_leases_again(
    changes: list[list[Put | bytes]], compacted: int
) -> None:
    store, leases = Store(MemoryBackend()), dict[bytes, int]()
    for transaction in changes:
        leases |= write(store, transaction)
    if 0 < compacted <= store.revision:
        store.compact(compacted)
        while store.compact_step(100):
            pass
    again = Store(store.backend)
    assert described(again.index) == described(store.index)
    assert described(drain(load_steps(store.backend, 2)).index) == described(store.index)
    assert again.revision == store.revision
    assert dict(again.take_attachments()) == {key: lease for key, lease in leases.items() if lease}


def test_versions_of_any_size_are_found_again() -> None:
    """A varint grows by a byte at 128 and at 16,384."""
    store = Store(MemoryBackend())
    for version in range(1, 16_400):
        write(store, [(b"k", b"v", 0)])
        if version in (127, 128, 16_383, 16_384, 16_399):
            assert Store(store.backend).index.records[b"k"].version == version


def test_loading_can_sort_the_keys_a_few_at_a_time() -> None:
    """Sorting millions in one step would hold the GIL for seconds."""
    store = Store(MemoryBackend())
    write(store, [(b"%d" % (number * 7919 % 1000), b"", 0) for number in range(1000)])
    assert len(list(load_steps(store.backend, 10))) > 100 > len(list(load_steps(store.backend)))
