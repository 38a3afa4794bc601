"""Watchers and mirrors on a healthy member."""

import pytest

from kvstore.client import Closed, Compacted, Delete, Event, Put, WatchCanceled
from tests.client.peers import WAIT_S


def test_events_start_when_the_call_returns(client):
    at = client.put("a/1", "before").header.revision
    with client.events("a/", prefix=True, prev_kv=True) as events:
        assert events.poll(0.01) is None
        client.txn(then=[Put("a/2", ""), Put("b"), Delete("a/1")])
        assert next(events) == Event("a/2", "", at + 1)
        assert next(events) == Event("a/1", None, at + 1, previous="before")
    with client.events(b"a/1", start_revision=at) as events:
        assert next(events) == Event(b"a/1", b"before", at)


def test_a_slow_consumer_misses_nothing(client):
    with client.events("", prefix=True) as events:
        for batch in range(5):
            client.txn(then=[Put(str(100 * batch + n)) for n in range(100)])
        assert [int(next(events).key) for _ in range(500)] == list(range(500))


def test_a_compaction_is_reported(client, caplog):
    first = client.put("k").header.revision
    client.compact(client.put("k").header.revision)
    with pytest.raises(Compacted) as raised:
        list(client.events("k", start_revision=first))
    assert raised.value.compact_revision == first + 1
    created, canceled = client.watch(b"k", start_revision=first)
    assert created.created and canceled.compact_revision == first + 1
    assert "has been compacted" in caplog.text


def test_a_refused_watch_raises_at_once(client):
    with pytest.raises(WatchCanceled, match="range is empty"):
        client.events("b", range_end="a")


def test_only_its_own_close_ends_a_loop_without_an_error(client, background):
    first, second, mirror = client.events("k"), client.events("k"), client.mirror("k")
    quiet = background(list, first)
    loud = [background(list, second), background(mirror.wait_for, lambda: False)]
    first.close()
    assert quiet.result(WAIT_S) == []
    client.close()
    loud += [background(client.get, "k"), background(mirror.get, "k")]
    assert [type(call.exception(WAIT_S)) for call in loud] == [Closed] * 4


def test_a_mirror_follows_its_prefix(client):
    client.txn(then=[Put("c/a", "1"), Put("c/b", "2"), Put("d", "3")])
    with client.mirror("c/") as mirror:
        assert mirror == {"c/a": "1", "c/b": "2"}
        at = client.txn(then=[Delete("c/a"), Put("c/c", "4")]).revision
        assert mirror.wait_for(lambda: mirror.revision >= at, WAIT_S)
        assert not mirror.wait_for(lambda: False, 0.01)
        assert mirror[b"c/c"] == "4" and mirror.connected
    assert mirror == {"c/b": "2", "c/c": "4"} and not mirror.connected


def test_a_mirror_never_shows_half_a_transaction(client, background):
    def write():
        for round_ in range(10):
            client.txn(then=[Put(f"k{n}", str(round_)) for n in range(100)])

    with client.mirror("k") as mirror:
        writing = background(write)
        while not writing.done():
            values = list(mirror.values())
            assert values == values[:1] * 100
        assert mirror.wait_for(lambda: mirror == {f"k{n}": "9" for n in range(100)}, WAIT_S)
