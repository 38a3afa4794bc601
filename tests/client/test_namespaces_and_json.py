"""A client that is confined to a prefix, JSON values, and keys with a TTL."""

import pytest

from kvstore.client import Closed, Delete, Get, InvalidRequest, Key, Put, Txn
from kvstore.pb import lock_pb2
from tests.client.peers import WAIT_S, eventually

OUTSIDE = {b"a": b"before", b"a0": b"after", b"k": b"outside"}


def contents(client):
    return {pair.key: pair.value for pair in client.get("", prefix=True).kvs}


@pytest.fixture
def inner(client):
    client.txn(then=[Put(key, value) for key, value in OUTSIDE.items()])
    return client.namespace("a/")


def test_ranges_and_transactions_stay_inside(client, inner):
    inner.put("k", "1")
    assert inner.put("k", "2", prev_kv=True).prev_kv.key == b"k"
    nested = Txn(Key("k").value == "2", then=[Put(b"\xff", "3"), Get("", prefix=True)])
    (done,) = inner.txn(Key("a").missing, then=nested).results
    assert [entry.key for entry in done.results[1]] == ["k", "\udcff"]
    assert [entry.key for entry in inner.scan(b"k", range_end=b"\0", page_size=1)] == [
        b"k",
        b"\xff",
    ]
    assert contents(client) == OUTSIDE | {b"a/k": b"2", b"a/\xff": b"3"}
    with pytest.raises(InvalidRequest):
        inner.put("", "no key")
    assert inner.txn(then=Delete("", prefix=True)).results == [2]
    assert contents(client) == OUTSIDE
    assert [(event.key, event.value) for event in inner.history("k")[-3:]] == [
        ("k", "1"),
        ("k", "2"),
        ("k", None),
    ]


def test_watches_locks_and_leases_stay_inside_at_any_depth(client, inner):
    deep = inner.namespace(b"\xff")
    with deep.events("", prefix=True, prev_kv=True) as events, deep.mirror("") as mirror:
        inner.put("k", "not deep")
        with deep.lock("job") as lock:
            lock.put("k", "deep")
            client.put("other", lease=lock.lease)
            assert list(deep.get_lease(lock.lease.id, keys=True).keys) == [lock.key]
            assert client.entry(b"a/\xff" + lock.key) is not None
        assert [events.poll(WAIT_S).key.encode() for _ in range(3)] == [lock.key, b"k", lock.key]
        eventually(lambda: mirror.copy() == {"k": "deep"})
    with pytest.raises(ValueError, match="would leave the namespace"):
        deep.call("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"job"))


def test_a_namespace_ends_alone_or_with_its_client(server, client, connect):
    outer = connect(server.endpoints)
    first, second = outer.namespace("1/"), outer.namespace("2/").namespace("3/")
    kept = [(each.register("key"), each.events("quiet")) for each in (first, second)]
    first.close()
    assert list(contents(outer)) == [b"2/3/key"]
    for ended in (lambda: first.put("key"), lambda: kept[0][1].poll(WAIT_S)):
        with pytest.raises(Closed):
            ended()
    outer.close()
    assert contents(client) == {}
    with pytest.raises(Closed):
        kept[1][1].poll(WAIT_S)


def test_json_values_are_read_updated_and_mirrored(client):
    default = []
    assert client.json.value("c/list", 7) == 7
    assert client.json.update("c/list", lambda old: old.__iadd__(["é"]), default) == ["é"]
    assert (default, client.value("c/list")) == ([], '["é"]')
    with pytest.raises(TypeError, match="returned None"):
        client.json.update("c/list", lambda old: old.append(1))
    with client.lock("lock") as lock:
        lock.json.put("c/null", None)
    client.put("c/bad", "{")
    with client.json.mirror("c/") as mirror:
        assert (mirror["c/list"], mirror["c/null"]) == (["é"], None)
        assert ("c/bad" in mirror, b"c/null" in mirror, "c/none" in mirror) == (True, True, False)
        for read in (lambda: mirror["c/bad"], lambda: client.json.value("c/bad")):
            with pytest.raises(ValueError, match="'c/bad' is not JSON"):
                read()
    jobs = client.json.queue("q")
    jobs.put({"n": 1})
    assert jobs.claim().payload == {"n": 1}


def test_a_key_with_a_ttl_outlives_its_client_on_a_lease_of_its_own(server, client, connect):
    with connect(server.endpoints) as writer:
        writer.put("key", "value", ttl=600)
    assert client.get_lease(client.entry("key").lease).grantedTTL == 600
