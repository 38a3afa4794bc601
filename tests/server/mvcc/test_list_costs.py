"""A list costs as much as its response, whatever else the store holds."""

from random import Random

import hypothesis.strategies as st
import pytest
from hypothesis import given

from kvstore.pb.rpc_pb2 import RangeRequest
from kvstore.server.mvcc import counts
from kvstore.server.mvcc.index import KeyRecord
from kvstore.server.mvcc.keyvalue import without_value
from kvstore.server.mvcc.range import range_parts
from kvstore.server.mvcc.store import Store
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.mvcc.contents import write

KEYS = (b"a", b"b", b"k" * 127, b"k" * 128, b"k" * 20_000)
ALL = {"key": b"\0", "range_end": b"\0"}
puts = st.tuples(st.sampled_from(KEYS), st.binary(max_size=2), st.sampled_from((0, 1, -5, 2**62)))
transactions = st.lists(st.lists(puts | st.sampled_from(KEYS), max_size=4), max_size=15)


def streamed(store, request):
    return [value for part in range_parts(store, request) for value in part.key_values]


@given(transactions, st.sampled_from((1, 126, 16_380, 2**28 - 5)), st.booleans())
def test_keys_only_is_the_whole_response_without_values_at_every_revision(changes, first, restart):
    """RNG-23."""
    store = Store(MemoryBackend())
    store.revision = store.newest = first
    for transaction in changes:
        write(store, transaction)
    if restart and store.revision > first:
        store = Store(store.backend)
    for revision in range(first, store.revision + 1):
        whole = store.range(RangeRequest(**ALL, revision=revision)).key_values
        request = RangeRequest(**ALL, revision=revision, keys_only=True)
        assert store.range(request).key_values == list(map(without_value, whole))
        assert streamed(store, request) == list(map(without_value, whole))


def test_keys_only_reads_just_the_values_of_keys_that_changed_since(monkeypatch):
    store = Store(MemoryBackend())
    write(store, [(b"%04d" % n, b"v", n % 3) for n in range(2500)])
    write(store, [(b"0007", b"new", 0), b"0008"])
    store, read, get = Store(store.backend), [], MemoryBackend.get
    monkeypatch.setattr(MemoryBackend, "get", lambda *key: read.append(key) or get(*key))
    monkeypatch.delattr(MemoryBackend, "get_many")
    assert len(store.range(RangeRequest(**ALL, keys_only=True)).key_values) == 2499
    assert len(streamed(store, RangeRequest(**ALL, keys_only=True))) == 2499
    assert read == []
    assert len(store.range(RangeRequest(**ALL, keys_only=True, revision=2)).key_values) == 2500
    assert len(read) == 2


def restarted_history(random, keys):
    """Return a store that has no record of recent changes, and the keys of its old revisions."""
    store, live, history = Store(MemoryBackend()), set(), {}
    for _ in range(4):
        written = {b"%06d" % random.randrange(2 * keys) for _ in range(keys // 2)}
        deleted = set(random.sample(sorted(live - written), len(live - written) // 4))
        write(store, [*((key, b"v", 0) for key in sorted(written)), *sorted(deleted)])
        live = (live | written) - deleted
        history[store.revision] = sorted(live)
    del history[store.revision]
    return Store(store.backend), history


def pages(store, revision, keys, end, limit, random):
    """Read and check one page per step. Go on in any of the ways that clients do."""
    keys, first, start = [key for key in keys if end == b"\0" or key < end], 0, b"\0"
    while first < len(keys):
        page = store.range(RangeRequest(key=start, range_end=end, limit=limit, revision=revision))
        left = len(keys) - first
        assert (len(page.key_values), page.count) == (min(limit, left), left)
        if not page.more:
            return
        yield
        last = first + limit - 1
        first, start = random.choice(
            [(last + 1, keys[last] + b"\0"), (last, keys[last]), (last + 1, keys[last + 1])]
        )


@pytest.mark.parametrize("seed", range(8))
def test_lists_at_old_revisions_look_at_each_key_a_few_times(seed, monkeypatch):
    """RNG-14, with lists that are read in turn."""
    random = Random(seed)
    store, history = restarted_history(random, 500)
    looks, live_at = [], KeyRecord.live_at
    monkeypatch.setattr(KeyRecord, "live_at", lambda *asked: looks.append(1) or live_at(*asked))
    lists = [
        pages(store, revision, history[revision], end, random.randint(10, 40), random)
        for revision in random.choices(list(history), k=random.randint(1, 6))
        for end in [random.choice((b"\0", b"\0", b"003000"))]
    ]
    # One look for the first count, one for the page, one for its count; and pages may overlap.
    most = 3.5 * len(lists) * len(store.index.records)
    while lists:
        chosen = random.choice(lists)
        if next(chosen, "ended"):
            lists.remove(chosen)
    assert 0 < len(looks) < most


@pytest.mark.parametrize("seed", range(4))
def test_a_count_is_right_whatever_was_counted_before(seed, monkeypatch):
    random = Random(seed)
    monkeypatch.setattr(counts, "COUNTS_KEPT", random.choice((2, 256)))
    store, history = restarted_history(random, 100)
    for _ in range(300):
        revision, start = random.choice(list(history)), b"%06d" % random.randrange(200)
        end = random.choice((b"000100", b"000150", b"\0"))
        request = RangeRequest(key=start, range_end=end, revision=revision, count_only=True)
        inside = [key for key in history[revision] if start <= key and (end == b"\0" or key < end)]
        assert store.range(request).count == len(inside)
        write(store, [random.choice((start, (start, b"later", 0)))])
