"""No slice does much more work than its limits allow, and none is cut short without need."""

import sys
import tracemalloc
from functools import partial
from itertools import product

import pytest

from kvstore.pb.rpc_pb2 import RangeRequest
from kvstore.server.mvcc.contents import load_steps
from kvstore.server.mvcc.creation import first_created_steps, last_created_before_steps
from kvstore.server.mvcc.hash import hash_backend_steps, hash_kv_steps
from kvstore.server.mvcc.keyvalue import key_of
from kvstore.server.mvcc.range import range_parts, range_steps
from kvstore.server.mvcc.steps import SLICE_KEYS
from kvstore.server.mvcc.store import Store
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.mvcc.contents import write
from tests.server.mvcc.limits import lower_limits

KEYS = [b"%02d" % number for number in range(45)]
SIZE = 1013
"""Bytes of each stored KeyValue."""
IN_TENS = [10, 10, 10, 10, 5]
everything = partial(RangeRequest, key=b"\0", range_end=b"\0")


@pytest.fixture
def store():
    """All keys are written at revision 2 and again at 3. A count at 2 takes a scan."""
    store = Store(MemoryBackend())
    for _ in range(2):
        write(store, [(key, bytes(1000), 0) for key in KEYS])
    assert len(store.get(KEYS[0])) == SIZE
    return Store(store.backend)


def split(count, size):
    return [min(size, count - first) for first in range(0, count, size)]


def values_read(slices):
    return [work.values for work in slices if work.values]


def test_a_range_in_key_order_touches_only_the_keys_that_it_returns(store, meter, short_slices):
    for read, limit in product((range_steps, range_parts), (0, 1, 10, 11, 25, 99)):
        slices = meter.slices(read(store, everything(limit=limit)))
        expected = [(count, count) for count in split(min(limit or 45, 45), 10)]
        after_the_last_part = [(0, 0)] if read is range_parts else []
        assert [(work.keys, work.values) for work in slices] == expected + after_the_last_part


def test_only_reads_of_the_past_look_at_deleted_keys(store, meter, short_slices):
    write(store, KEYS)
    write(store, [(KEYS[0], b"", 0)])
    for revision, expected in ((0, [1]), (4, IN_TENS)):
        slices = meter.slices(range_steps(store, everything(revision=revision)))
        assert [work.keys for work in slices] == expected


def test_a_count_of_a_recent_revision_scans_nothing(store, meter):
    write(store, KEYS[:5])
    meter.take()
    counts = [store.range(everything(revision=at, count_only=True)).count for at in (3, 4)]
    assert (counts, meter.take().keys) == ([45, 40], 0)


def test_a_count_scans_from_an_earlier_count_or_to_the_end_whichever_is_less(
    store, meter, short_slices
):
    for first, scanned in ((11, 29), (13, 2), (25, 12), (34, 6), (34, 0)):
        request = RangeRequest(key=KEYS[first], range_end=KEYS[40], revision=2, count_only=True)
        slices = meter.slices(range_steps(store, request))
        assert [work.keys for work in slices] == (split(scanned, 10) or [0])


@pytest.mark.parametrize("target", ["KEY", "VERSION", "CREATE", "MOD"])
def test_sorting_and_filtering_read_only_the_values_that_are_returned(
    store, meter, short_slices, target
):
    for limit in (0, 1, 10, 25):
        request = everything(sort_target=target, min_create_revision=1, limit=limit)
        slices = meter.slices(range_steps(store, request))
        assert [work.keys for work in slices[:5]] == IN_TENS
        assert values_read(slices) == split(limit or 45, 10)
        # With a limit that fits a slice, there are no sorted slices to merge and free.
        assert len(slices) == (5 if limit in (1, 10) else 5 + len(values_read(slices)))


def test_a_filter_of_modifications_reads_no_old_value(store, meter):
    request = everything(revision=2, max_mod_revision=2, limit=1)
    assert values_read(meter.slices(range_steps(store, request))) == [1]


def test_sorting_with_a_limit_holds_the_values_of_one_slice(store, short_slices):
    request = everything(sort_target="VALUE", limit=1)
    tracemalloc.start()
    try:
        store.range(request)
        assert tracemalloc.get_traced_memory()[1] < 35 * SIZE
    finally:
        tracemalloc.stop()


def test_sorted_slices_are_freed_a_few_at_a_time(store, meter, monkeypatch):
    lower_limits(monkeypatch, SLICE_KEYS=4, FREED_RUNS=2)
    slices = meter.slices(range_steps(store, everything(sort_order="DESCEND")))
    assert sum(not (work.keys or work.values) for work in slices) == len(split(45, 4)) // 2


def test_long_ranges_are_whole_with_the_limits_that_ship():
    store, keys = Store(MemoryBackend()), [b"%05d" % number for number in range(SLICE_KEYS + 1)]
    (txn := store.begin()).put_many([(key, b"", 0) for key in keys])
    txn.commit()
    first, last = range_parts(store, everything())
    assert list(map(key_of, first.key_values)) == keys[:-2]
    assert first.key_values + last.key_values == store.range(everything()).key_values
    assert last.count == len(keys)


def test_a_short_range_does_not_pause(store):
    for target, revision, count_only in product(range(5), (0, 2), (False, True)):
        request = everything(sort_target=target, revision=revision, count_only=count_only)
        assert list(range_steps(store, request)) == []


def limits_reached_by(counts):
    """Yield each count of values with the lowest and the highest byte limit that takes as many."""
    for count in counts:
        yield count, (count - 1) * SIZE + 1
        yield count, count * SIZE


def test_a_slice_of_a_range_ends_with_the_value_that_fills_it(store, meter, monkeypatch):
    for count, limit in limits_reached_by((1, 2, 5, 12)):
        lower_limits(monkeypatch, SLICE_BYTES=limit)
        assert values_read(meter.slices(range_steps(store, everything()))) == split(45, count)
        by_value = everything(sort_target="VALUE", keys_only=True)
        assert values_read(meter.slices(range_steps(store, by_value))) == split(45, count)


def test_a_part_ends_with_the_value_that_fills_it(store, monkeypatch):
    for count, limit in limits_reached_by((1, 2, 5, 12)):
        lower_limits(monkeypatch, PART_BYTES=limit)
        sizes = [len(part.key_values) for part in range_parts(store, everything())]
        assert sizes == split(45, count)


def test_a_stream_that_waits_holds_no_value_beyond_its_part(store, monkeypatch):
    lower_limits(monkeypatch, PART_BYTES=4 * SIZE)
    unsent = list(map(store.get, KEYS[4:]))
    references = list(map(sys.getrefcount, unsent))
    parts = range_parts(store, everything())
    assert len(next(parts).key_values) == 4
    assert list(map(sys.getrefcount, unsent)) == references


@pytest.mark.parametrize("read", [range_steps, range_parts])
def test_values_that_are_read_but_not_sent_also_fill_a_slice(store, meter, monkeypatch, read):
    request = everything(revision=2, keys_only=True)
    sent = len(store.range(request).key_values[0])
    for limit in (6 * (SIZE + sent) + 1, 7 * (SIZE + sent)):
        lower_limits(monkeypatch, SLICE_BYTES=limit, PART_FETCH_KEYS=1)
        assert values_read(meter.slices(read(store, request))) == split(45, 7)


@pytest.mark.parametrize("read", [range_steps, range_parts])
def test_values_are_fetched_in_batches_that_grow_gradually(store, meter, monkeypatch, read):
    """Their sizes are unknown before they are read."""
    lower_limits(monkeypatch, FETCH_KEYS=12, PART_FETCH_KEYS=12)
    batches = meter.slices(read(store, everything()))[0].batches
    assert (sum(batches), max(batches)) == (45, 12)
    assert all(size <= 1 + sum(batches[:position]) for position, size in enumerate(batches))


def test_searches_by_creation_look_at_one_slice_of_keys_and_no_value(store, meter, short_slices):
    searches = first_created_steps(store, b"", None), last_created_before_steps(store, b"", None, 9)
    for slices in map(meter.slices, searches):
        assert ([work.keys for work in slices], values_read(slices)) == (IN_TENS, [])


def test_loading_and_hashing_read_one_slice_at_a_time(store, meter, short_slices):
    write(store, KEYS[:10])
    assert values_read(meter.slices(load_steps(store.backend))) == [10] * 10
    assert values_read(meter.slices(hash_backend_steps(store.backend))) == [10] * 10
    # A scan reads one value ahead, to know whether there are more.
    assert [work.values for work in meter.slices(hash_kv_steps(store, 2))] == [11] * 4 + [5]
    assert store.scanned_revisions == 45


def test_large_values_end_a_slice_of_the_backend_hash(store, meter, monkeypatch):
    lower_limits(monkeypatch, SLICE_BYTES=5 * SIZE)
    assert values_read(meter.slices(hash_backend_steps(store.backend))) == [5] * 18


def test_a_hash_looks_for_a_live_key_in_slices_and_no_further_than_needed(
    store, meter, short_slices
):
    write(store, KEYS)
    write(store, [(KEYS[0], b"", 0)])
    store.restore()
    for revision, expected in ((3, [1]), (4, IN_TENS), (5, [])):
        slices = meter.slices(hash_kv_steps(store, revision))
        assert [work.keys for work in slices if work.keys] == expected


def test_history_reads_little_more_than_it_has_yielded(meter, short_slices):
    store = Store(MemoryBackend())
    for key in KEYS:
        write(store, [(key, b"", 0)])
    for count in (1, 2, 5):
        assert values_read(meter.slices(store.history(2, 99, count))) == [count + 2]
    assert max(values_read(meter.slices(store.history(2, 99, 99)))) == 11


def test_removal_scans_only_what_was_written_since_the_last_compaction(store):
    for last in (3, 4):
        write(store, [(b"new-%d-%d" % (last, number), b"", 0) for number in range(6)])
    store.compact(4)
    assert not all(store.compact_step(100) for _ in range(9))
    store.compact(5)
    write(store, [(b"later", b"", 0)])
    store = Store(store.backend)  # which has no hash to compute first
    steps = [(store.compact_step(5), store.scanned_revisions) for _ in range(4)]
    assert steps == [(True, 5), (True, 10), (False, 12), (False, 12)]


def test_removal_resumes_at_the_key_where_it_stopped():
    store = Store(MemoryBackend())
    for key in [*KEYS[:4], *[b"often"] * 7]:
        write(store, [(key, b"", 0)])
    store.compact(store.revision)
    store.restore()
    assert [store.compact_step(5) for _ in range(2)] == [True, False]


def test_a_step_of_removal_uses_its_whole_limit(store):
    write(store, KEYS)
    write(store, [(b"later", b"", 0)])
    store.compact(5)
    store.restore()
    for step in range(1, 20):
        assert store.compact_step(7)
        assert store.removed_revisions == 7 * step
