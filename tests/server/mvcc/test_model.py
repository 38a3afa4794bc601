"""The store answers as the naive model does, whatever happened before or happens meanwhile."""

import struct
from functools import partial

from kvstore.api import errors
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.pb.rpc_pb2 import RangeRequest, RangeResponse
from kvstore.server.mvcc.hash import crc32c, hash_kv_steps
from kvstore.server.mvcc.range import Range, ResponseBudget, range_parts, range_steps
from kvstore.server.storage.backend.contract import REVISIONS
from tests.server.apply.model import outcome_of
from tests.server.mvcc.contents import run
from tests.server.mvcc.workload import KEYS


def naive_range(model, request, latest=None):
    response = model.range(request, latest)
    key_values = [kv.SerializeToString() for kv in response.kvs]
    return Range(key_values, response.more, response.count, response.header.revision)


def naive_get(model, key, revision=0, latest=None):
    found = naive_range(model, RangeRequest(key=key, revision=revision), latest)
    return found.key_values[0] if found.count else None


def test_a_key_reads_as_it_was_at_the_revision_asked_for(workload):
    store, model = workload.store, workload.model
    for _ in workload.states(40):
        for key in workload.random.sample(KEYS, 4):
            at = workload.any_revision()
            assert outcome_of(store.get, key, at) == outcome_of(naive_get, model, key, at)


def test_any_range_is_that_of_the_model(workload):
    store, model = workload.store, workload.model
    for _ in workload.states(30):
        for _ in range(5):
            request = workload.request()
            assert outcome_of(store.range, request) == outcome_of(naive_range, model, request)


def test_a_range_sees_nothing_that_happens_between_its_slices(workload):
    for _ in workload.states(25):
        request = workload.request()
        expected = outcome_of(naive_range, workload.model, request)
        assert outcome_of(run, range_steps(workload.store, request), workload.step) == expected


def test_only_the_transaction_itself_sees_its_writes_before_the_commit(workload):
    store, model = workload.store, workload.model
    for _ in workload.states(50):
        if workload.txn is None:
            assert not store.half_written
            continue
        request, key = workload.request(), workload.random.choice(KEYS)
        request.revision, own = 0, model.newest(model.revision + 1)
        store.resume_write()
        assert store.range(request) == naive_range(model, request, own)
        assert store.get(key) == naive_get(model, key, latest=own)
        assert outcome_of(store.get, key, model.revision + 1) == errors.FUTURE_REV.message
        store.pause_write()
        assert store.half_written == (own > model.revision)
        assert store.range(request) == naive_range(model, request)
        assert store.get(key) == naive_get(model, key)


def test_a_pinned_revision_stays_readable_through_later_compactions(workload):
    store, model = workload.store, workload.model
    for _ in workload.states(15):
        request, now = workload.request(), model.revision
        oldest = max(model.compact_revision, 1)
        request.revision = workload.random.choice((0, oldest, workload.readable_revision()))
        expected = naive_range(model, request)
        with store.pinned(request.revision or now):
            with store.pinned(request.revision or now):  # another reader, which ends first
                workload.write()
                workload.commit()
            workload.compact()
            for _ in range(30):
                store.compact_step(100)
            assert run(range_steps(store, request, now)) == expected


def test_a_range_is_refused_exactly_if_its_response_exhausts_the_budget(workload):
    for _ in workload.states(30):
        request = workload.request()
        request.revision = workload.readable_revision()
        expected = naive_range(workload.model, request)
        size, spare = sum(map(len, expected.key_values)), workload.random.randint(-1, 2)
        budget = ResponseBudget(max(size + spare, 0))
        found = outcome_of(run, range_steps(workload.store, request, budget=budget))
        assert found == (errors.RESPONSE_TOO_LARGE.message if size and spare <= 0 else expected)
        assert budget.left == max(spare, 0)


def test_a_stream_is_the_range_unless_a_compaction_overtakes_it(workload):
    store, model = workload.store, workload.model

    def stream(request, now, at):
        key_values = []
        for number, part in enumerate(parts := range_parts(store, request)):
            assert model.compact_revision <= at
            assert number < 100
            key_values += part.key_values
            if part.last:
                break
            assert (part.more, part.count) == (False, 0)
            workload.step()
        assert part.last
        assert part.key_values or not key_values
        assert next(parts, None) is None
        return Range(key_values, part.more, part.count, now)

    for _ in workload.states(40):
        request = workload.request(in_key_order=True)
        at = request.revision if request.revision > 0 else model.revision
        expected = outcome_of(naive_range, model, request)
        found = outcome_of(stream, request, model.revision, at)
        assert found == (errors.COMPACTED.message if at < model.compact_revision else expected)


def test_cached_values_are_never_stale(workload):
    store, model = workload.store, workload.model
    for _ in workload.states(50):
        workload.commit()
        start, end, _ = workload.interval()
        kvs = model.range(RangeRequest(key=start, range_end=end or b"\0")).kvs
        keys = [kv.key for kv in kvs]
        expected = [RangeResponse(kvs=[kv]).SerializeToString() for kv in kvs]
        if workload.random.random() < 0.3:
            assert list(map(store.live_field, keys)) == expected
        elif (fields := store.live_fields(keys)) is not None:
            assert b"".join(fields) == b"".join(expected)


def test_the_index_describes_the_stored_revisions(workload):
    store = workload.store
    for _ in workload.states(40):
        stored = [KeyValue.FromString(kv) for _, kv in store.backend.scan(REVISIONS, b"", None)]
        newest = {kv.key: (kv.version, kv.create_revision, kv.lease) for kv in stored}
        index, (start, end, inside) = store.index, workload.interval()
        assert {k: (r.version, r.create, r.lease) for k, r in index.records.items()} == newest
        live = [key for key in inside if key in newest and newest[key][0]]
        dead = [key for key in inside if key in newest and not newest[key][0]]
        assert list(index.keys(start, end)) == live + dead
        assert index.count_live(start, end) == len(live)
        assert index.count_dead(start, end) == len(dead)
        assert index.count_all(start, end) == len(live + dead)


def naive_events(model, start, compacted):
    """Return the committed revisions from `start` on, in the form of `Store.events`."""
    revisions, current, before = {}, {}, {}
    for entry in model.written:
        if entry.sub == 0:
            before = dict(current)
        kv = entry.key_value or KeyValue(key=entry.key, mod_revision=entry.main)
        current[entry.key] = (entry.main, entry.sub) if kv.version else (0, 0)
        if start <= entry.main <= model.revision:
            has_previous = kv.version != 1 and entry.main > compacted
            previous = before.get(entry.key, (0, 0)) if has_previous else (0, 0)
            event = (0 if kv.version else 1, entry.key, kv.SerializeToString(), *previous)
            revisions.setdefault(entry.main, []).append(event)
    return list(revisions.items())


def test_every_write_is_published_and_counted_once(workload):
    store, model = workload.store, workload.model
    for _ in workload.states(80):
        assert store.revision == store.newest == model.revision == 1 + len(workload.events)
    assert workload.events == naive_events(model, 1, compacted=0)
    puts = [entry.key_value for entry in model.written if entry.key_value]
    assert store.puts == len(puts)
    assert store.put_bytes == sum(len(kv.key) + len(kv.value) for kv in puts)


def test_history_has_whole_revisions_up_to_the_first_limit_reached(workload):
    store, model, random = workload.store, workload.model, workload.random
    for _ in workload.states(40):
        start, stop = workload.readable_revision(), model.revision + 1
        expected = naive_events(model, start, model.compact_revision)
        assert store.events(start, stop, 1000) == expected
        if expected:
            count = random.randint(1, len(expected))
            size = sum(len(event[2]) for _, events in expected[:count] for event in events)
            assert store.events(start, stop, count) == expected[:count]
            assert store.events(start, stop, 1000, size) == expected[:count]
            assert store.events(start, stop, 1000, size + 1) == expected[: count + 1]


def test_compaction_removes_and_counts_exactly_what_no_read_can_see(workload):
    store, model = workload.store, workload.model
    for _ in workload.states(60):
        limit, removed = workload.random.randint(1, 9), store.removed_revisions
        more = store.compact_step(limit)
        assert store.removed_revisions <= removed + limit
        assert more == (store.finished_compact_revision < model.compact_revision)
        stored = {key for key, _ in store.backend.scan(REVISIONS, b"", None)}
        kept = {struct.pack(">QQ", main, sub) + b"t" * dead for main, sub, dead in model.kept()}
        assert stored >= kept if more else stored == kept
        assert store.removed_revisions == len(model.written) - len(stored)
    assert not all(store.compact_step(100) for _ in range(2000))
    assert store.removed_revisions == len(model.written) - len(model.kept())


def naive_hash(model, compacted, at, of_compaction=False):
    keep_at = at if model.state(at) or of_compaction else compacted
    visible = {entry.key: entry for entry in model.written if entry.main <= keep_at}
    data = b"key"
    for entry in model.written:
        kept = entry.key_value and visible.get(entry.key) is entry
        if entry.main <= at and (entry.main > compacted or kept):
            data += struct.pack(">QcQ", entry.main, b"_", entry.sub) + b"t" * (not entry.key_value)
            data += (entry.key_value or KeyValue(key=entry.key)).SerializeToString()
    return crc32c(0, data), compacted, at


def test_a_hash_depends_only_on_the_history_and_the_compact_revision(workload):
    store, model = workload.store, workload.model
    for _ in workload.states(20):
        at = workload.readable_revision()
        expected = store.compaction_hashes.get(at) or naive_hash(model, model.compact_revision, at)
        meanwhile = (workload.step() for _ in range(2))
        assert run(hash_kv_steps(store, at), partial(next, meanwhile, None)) == expected


def test_the_hash_of_a_compaction_does_not_depend_on_when_it_is_computed(workload):
    store, model, expected = workload.store, workload.model, {}
    for _ in range(25):
        workload.write()
        workload.commit()
        previous = model.compact_revision
        workload.compact()
        if (at := model.compact_revision) > previous:
            expected[at] = naive_hash(model, previous, at, of_compaction=True)
        finished = not all(store.compact_step(5) for _ in range(workload.random.choice((0, 2, 99))))
        known = {found.hash_revision: found for found in store.compaction_hashes.newest_first()}
        assert known.items() <= expected.items()
        if finished and expected:
            assert at in known
