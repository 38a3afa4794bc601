"""The caches stay within their limits, drop the oldest first, and spare the backend."""

from itertools import product
from random import Random

import pytest

from kvstore.server.mvcc.counts import BOUNDS_BYTES, COUNTS_KEPT, CountCache
from kvstore.server.mvcc.fields import ENTRY_BYTES, LONG_RANGE, FieldCache, WriteCache
from kvstore.server.mvcc.index import KeyIndex
from kvstore.server.mvcc.store import Store
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.mvcc.contents import write
from tests.server.mvcc.limits import lower_limits

KEYS = [b"%02d" % number for number in range(12)]


def test_the_oldest_fields_are_evicted_once_the_limit_is_passed(monkeypatch):
    limit, spare = 6 * (ENTRY_BYTES + 4), ENTRY_BYTES + 4
    lower_limits(monkeypatch, KEPT_BYTES=limit, SPARE_BYTES=spare)
    random, fields, expected = Random(0), FieldCache(), {}

    def size():
        return sum(len(key) + len(field) + ENTRY_BYTES for key, field in expected.items())

    for _ in range(200):
        new = {k: bytes(random.randint(1, 3)) for k in random.sample(KEYS, 3) if k not in expected}
        fields.keep(list(new), list(new.values()))
        expected |= new
        if size() > limit:
            while size() > limit - spare:
                del expected[next(iter(expected))]
        fields.forget(changed := random.choice(KEYS))
        expected.pop(changed, None)
        assert (fields.kept, fields.bytes) == (expected, size())


def test_only_so_many_long_ranges_are_remembered_as_read(monkeypatch):
    lower_limits(monkeypatch, LONG_RANGE=2, RANGES_NOTED=3)
    fields, ranges = FieldCache(), [[key, b"last"] for key in KEYS[:4]]
    assert not fields.is_first_read([b"short"])
    assert [fields.is_first_read(keys) for keys in ranges[:3] * 2] == [True] * 3 + [False] * 3
    assert fields.is_first_read(ranges[3])
    assert fields.is_first_read(ranges[0])


def test_written_values_stay_for_two_generations_unless_they_are_long(monkeypatch):
    limit = 3 * (ENTRY_BYTES + 2)
    lower_limits(monkeypatch, WRITTEN_BYTES=limit, WRITTEN_VALUE_BYTES=3)
    random, written, entries, generation, used = Random(0), WriteCache(), {}, 0, 0
    for _ in range(600):
        keys = random.sample(KEYS, random.randint(1, 2))
        pairs = [(key, random.randbytes(random.randint(1, 4))) for key in keys]
        if len(pairs) == 1:
            written.add(*pairs[0])
        else:
            written.add_many(keys, [value for _, value in pairs])
        together = all(len(value) <= 3 for _, value in pairs)
        for key, value in pairs:
            entries.pop(key, None)
            if len(value) <= 3:
                entries[key] = value, generation
                used += len(value) + ENTRY_BYTES
            if used > limit and (key == keys[-1] or not together):
                generation, used = generation + 1, 0
        kept = {key: value for key, (value, born) in entries.items() if born >= generation - 1}
        assert written.get_many(KEYS) == list(map(written.get, KEYS)) == list(map(kept.get, KEYS))


def filled(count, size=1):
    store, keys = Store(MemoryBackend()), [b"%03d" % number for number in range(count)]
    write(store, [(key, bytes(size), 0) for key in keys])
    return store, keys


def test_a_value_that_was_just_written_or_read_is_not_fetched_again(meter):
    store, keys = filled(5)
    expected = list(map(store.live_field, keys))
    assert not store.fields.kept, "one copy is enough"
    assert (store.live_fields(keys), meter.take().values) == (expected, 0)
    store.restore()
    meter.take()
    assert (store.live_field(keys[2]), meter.take().values) == (expected[2], 1)
    assert (store.live_fields(keys), meter.take().values) == (expected, 4)
    assert (store.live_fields(keys), meter.take().values) == (expected, 0)


def test_a_deleted_key_leaves_both_caches():
    store, keys = filled(2)
    store.live_fields(keys)
    write(store, keys[:1])
    assert list(store.fields.kept) == list(filter(store.written.get, keys)) == keys[1:]


def test_a_long_range_is_cached_when_it_is_read_again(meter):
    store, keys = filled(LONG_RANGE)
    expected = b"".join(map(store.live_field, keys))
    store.restore()
    meter.take()
    for fetched in (LONG_RANGE, LONG_RANGE, 0):
        assert (b"".join(store.live_fields(keys)), meter.take().values) == (expected, fetched)


def test_one_small_value_does_not_lead_to_a_large_batch_of_large_ones(monkeypatch, meter):
    lower_limits(monkeypatch, SLICE_BYTES=1000)
    store, keys = filled(30, size=1000)
    write(store, [(keys[0], b"", 0)])
    store.restore()
    meter.take()
    assert store.live_fields(keys) is None
    assert meter.take().values < 10


@pytest.mark.parametrize("fit", [1, 2, 3, 7, 40])
@pytest.mark.parametrize("excess", [0, 1])
def test_each_attempt_at_a_large_range_caches_one_more_slice(monkeypatch, meter, fit, excess):
    store, keys = filled(2 * fit + 1, size=100)
    expected, size = store.live_fields(keys), len(store.get(keys[0]))
    lower_limits(monkeypatch, SLICE_BYTES=(fit - excess) * size + excess, FETCH_KEYS=8)
    store.restore()
    meter.take()
    for _ in range(2):
        assert store.live_fields(keys) is None
        work = meter.take()
        assert work.values == fit
        assert max(work.batches) <= 8
        assert len(work.batches) <= 4 + fit // 8
    assert store.live_fields(keys) == expected
    assert meter.take().batches == [1]


def test_the_nearest_earlier_count_of_the_same_list_is_found():
    counts, lists = CountCache(), list(product((b"y", b"z", None), (5, 6)))
    for number, (end, revision) in enumerate(lists):
        counts.keep(b"d", end, revision, number)
        counts.keep(b"b", end, revision, 10 + number)
    for number, (end, revision) in enumerate(lists):
        found = [counts.before(start, end, revision) for start in (b"a", b"b", b"c", b"d", b"e")]
        assert found == [None, *[(b"b", 10 + number)] * 2, *[(b"d", number)] * 2]


def test_kept_counts_are_limited_in_number_and_in_size():
    counts = CountCache()
    for revision in range(COUNTS_KEPT + 1):
        counts.keep(b"a", None, revision, 7)
    assert [counts.before(b"a", None, revision) for revision in (0, 1)] == [None, (b"a", 7)]
    for end, excess in product((None, b"end"), (0, 1)):
        counts, start = CountCache(), bytes(BOUNDS_BYTES - len(end or b"") + excess)
        counts.keep(start, end, 1, 7)
        assert counts.before(start, end, 1) == (None if excess else (start, 7))


def test_the_index_remembers_only_the_latest_creations_and_deletions(monkeypatch):
    lower_limits(monkeypatch, CHANGES_KEPT=3)
    index = KeyIndex()
    for main, key in enumerate((b"a", b"b", b"c", b"d"), 2):
        index.put(key, main, 0)
    index.delete(b"a", 6, 0)
    assert [index.count_at(b"", None, at) for at in range(2, 7)] == [None, 2, 3, 4, 3]
    assert list(index.recent_creations(9)) == [(5, b"d"), (4, b"c")]
    assert list(index.recent_creations(2)) == [(5, b"d")]
