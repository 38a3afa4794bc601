"""A consumer of `events()` that stops, and resumes with a new watch."""

from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from kvstore.client import Delete, Put
from tests.docs.pages import blocks


@pytest.mark.parametrize("fragment", [False, True])
def test_a_consumer_that_stops_after_any_event_misses_none(client, fragment):
    large = "x" * 900_000 if fragment else "x"  # deleting three such values takes two fragments
    first, *_ = [client.put(f"r/{key}", large).header.revision for key in "abc"]
    client.delete("r/", prefix=True)
    client.txn(then=[Put("r/d", "1"), Put("r/e", "1"), Put("unwatched", "1")])
    client.put("r/f", "1")

    def read(start, count):
        fields = {"start_revision": start, "fragment": fragment, "prev_kv": True}
        with client.events("r/", prefix=True, **fields) as events:
            return [events.poll(60) for _ in range(count)]

    events = read(first, 9)
    for event, next_index in zip(events, [1, 2, 3, 3, 3, 6, 6, 8], strict=False):
        assert read(event.resume_revision, 1) == [events[next_index]]


def stopping_after(client, count):
    """Return a client whose watches fall silent after so many events."""

    @contextmanager
    def events(*arguments, **fields):
        with client.events(*arguments, **fields) as watcher:
            delivered = (watcher.poll(60) for _ in range(count))
            yield SimpleNamespace(poll=lambda _: next(delivered, None))

    return SimpleNamespace(events=events, get=client.get)


@pytest.mark.parametrize("compacted", [None, 0, 1, 2])
@pytest.mark.parametrize("count", range(7))
def test_the_manuals_example_survives_any_stop_and_compaction(client, count, compacted):
    example = {"__name__": "stock"}
    exec(blocks("docs/python.md", "Resume a watch")[0].text, example)
    catch_up, stock = example["catch_up"], {}
    first = client.delete("stock/", prefix=True).header.revision + 1
    transactions = [
        [Put("stock/a", "1"), Put("stock/b", "1"), Put("stock/c", "1")],
        [Delete("stock/a"), Put("stock/d", "2"), Delete("stock/b")],
        [Put(b"stock/\xfe", b"\xff")],
    ]
    for operations in transactions:
        client.txn(then=operations)

    start = catch_up(stopping_after(client, count), stock, first)
    if compacted is not None:
        client.compact(first + compacted, physical=True)
    remaining = sum(map(len, transactions[start - first :]))
    expected = {"stock/c": "1", "stock/d": "2", "stock/\udcfe": "\udcff"}
    version = tuple(map(int, client.status().version.split(".")))
    if version < (3, 5, 16) and compacted == start - first == 1:
        # Such an etcd drops the deletions of the compacted revision (its issue 18089).
        remaining, expected = remaining - 2, stock | expected

    assert catch_up(stopping_after(client, remaining), stock, start) == first + 3
    assert stock == expected
