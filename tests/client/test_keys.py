"""Reads, writes, transactions and history."""

import pickle

import grpc
import pytest

from kvstore.client import (
    Compacted,
    Delete,
    Get,
    InvalidRequest,
    Key,
    LeaseLost,
    Put,
    ResponseTooLarge,
    Txn,
)
from kvstore.pb import rpc_pb2


def test_results_have_the_type_of_the_key(client):
    revision = client.put("größe", "zwölf").header.revision
    assert client.value("größe") == "zwölf"
    assert client.value("größe".encode()) == client.get("größe").kvs[0].value == "zwölf".encode()
    entry = client.entry("größe")
    assert (entry.key, entry.mod_revision, entry.version) == ("größe", revision, 1)
    client.put("größe", "")
    assert [client.value("größe"), client.value("other"), client.entry("other")] == ["", None, None]
    assert client.value("größe", revision=revision) == "zwölf"


def test_bytes_that_are_not_utf8_survive_as_text(client):
    client.put(b"a/\xff", b"\x80\x00")
    [entry] = client.scan("a/")
    client.update(entry.key, lambda old: old + "!")
    assert client.value(b"a/\xff") == b"\x80\x00!"


def test_prefixes_and_ranges(client):
    client.txn(then=[Put(key) for key in ("a", "a/1", b"a/\xff", "a0", b"\xff\xff")])
    assert [client.get(p, prefix=True).count for p in ("", "a", "a/", b"\xff")] == [5, 4, 2, 1]
    assert [entry.key for entry in client.scan("", range_end="a/2")] == ["a", "a/1"]
    assert client.delete("a/", prefix=True).deleted == 2


@pytest.mark.parametrize("page_size", [0, 7])
def test_a_scan_reads_one_revision(client, page_size):
    keys = ["k/0", "k/0\0", *(f"k/{n}" for n in range(100, 200))]
    client.txn(then=[Put(key, "old") for key in keys])
    whole, overtaken = (client.scan("k/", page_size=page_size) for _ in range(2))
    first = next(whole)
    next(overtaken)
    revision = client.txn(then=[Put("k/198", "new"), Delete("k/199"), Put("k/z")]).revision
    assert [(e.key, e.value) for e in (first, *whole)] == [(key, "old") for key in keys]
    client.compact(revision)
    with pytest.raises(Compacted):
        list(overtaken)


def test_compare_and_swap(client):
    steps = [("", "x"), (None, ""), (None, "x"), ("", "1"), ("2", None), ("1", None)]
    assert [client.compare_and_swap("k", *step) for step in steps] == [False, True] * 3
    assert client.value("k") is None


def test_concurrent_updates_on_one_client_are_all_counted(client, background):
    updates = [background(client.update, "n", lambda n: str(int(n or 0) + 1)) for _ in range(30)]
    assert sorted(int(update.result()) for update in updates) == list(range(1, 31))


def test_an_update_keeps_the_lease(client):
    lease = client.lease(60)
    client.put("k", "a", lease=lease)
    assert client.update("k", str.upper) == "A"
    assert client.entry("k").lease == lease.id


def test_transact_runs_again_if_a_key_that_it_only_read_has_changed(client, server):
    client.txn(then=[Put("from", "10"), Put("fee", "1")])
    other = server.client()

    def move(values):
        other.compare_and_swap("fee", "1", "3")
        values["to"] = str(int(values.pop("from")) - int(values["fee"]))
        return values["fee"]

    assert client.transact(["from", "to", "fee"], move) == "3"
    assert {entry.key: entry.value for entry in client.scan("")} == {"fee": "3", "to": "7"}


def test_a_transaction_returns_the_results_of_its_branch(client):
    client.put("a", "1")
    a = client.entry("a")
    refused = client.txn(Key("a").missing, then=Put("b"), otherwise=[Get("a"), Get("b")])
    assert not refused and refused.results == [a, None]
    done = client.txn(
        Key("a").value == "1",
        then=[Get("", prefix=True), Put("a", "2", prev_kv=True), Txn(then=Delete("b"))],
    )
    listed, previous, nested = done.results
    assert (listed, previous, nested.results) == ([a], a, [0])
    assert done.revision == nested.revision == a.mod_revision + 1


def test_conditions(client):
    at, key = client.put("k", "b").header.revision, Key("k")
    true = [key.exists, key.value > "a", key.value != "c", key.version >= 1, key.version <= 1]
    true += [key.mod_revision == at, key.create_revision < at + 1, key.lease == 0, Key("x").missing]
    false = [
        key.version >= 2,
        key.version <= 0,
        Key("x").value != "a",
        Key("", prefix=True).missing,
    ]
    assert client.txn(*true)
    assert not any(client.txn(condition) for condition in false)


def test_every_put_takes_none_for_an_empty_value(client):
    with client.lock("lock") as lock:
        for put in (client.put, lock.put, lambda *pair: client.txn(then=Put(*pair))):
            client.put("k", "old")
            put("k", None)
            assert client.value("k") == ""
    client.put("k", "kept")
    client.put("k", None, ignore_value=True)
    assert client.value("k") == "kept"
    client.json.put("k", None)
    assert client.value("k") == "null"


def test_mistakes_are_named_and_change_nothing(client):
    async def asynchronous(values):
        values.clear()

    client.put("k", "v")
    before = client.entry("k")
    for mistake, text in [
        (lambda: client.put("k", 1), "value must be str or bytes, not int"),
        (lambda: client.update("k", lambda _: None), "not NoneType"),
        (lambda: client.delete("", prefix="a/"), "the key is the prefix"),
        (lambda: client.delete("k", prefix=True, range_end="z"), "not both"),
        (lambda: client.txn(Key("x").exists and Key("k").exists, then=Delete("k")), "separately"),
        (lambda: client.txn(Key("k") == "v", then=Delete("k")), "not a condition"),
        (lambda: client.txn(then=[Delete("k"), None]), "expected Put"),
        (lambda: client.transact("k", dict.clear), "list of keys"),
        (lambda: client.transact(["x"], lambda values: values.update(k="")), "not among"),
        (lambda: client.transact(["k"], asynchronous), "not async"),
        (lambda: client.call("KV/Put", {"key": "k"}), "takes a PutRequest"),
        (lambda: client.call("Watch/Watch", rpc_pb2.WatchRequest()), "use events"),
        (lambda: Key("k").value >= "a", "only with"),
        (lambda: client.lease(0), "positive"),
        (lambda: client.lock(""), "empty"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            mistake()
    assert list(client.scan("")) == [before]


def test_refusals_are_rpc_errors_with_etcds_code_and_text(client):
    with pytest.raises(LeaseLost) as raised:
        client.put("k", lease=7)
    for error in (raised.value, pickle.loads(pickle.dumps(raised.value))):
        assert isinstance(error, grpc.RpcError) and isinstance(error, grpc.Call)
        assert error.code() is grpc.StatusCode.NOT_FOUND
        assert error.details() == "etcdserver: requested lease not found"
    for size in (1_600_000, 3_000_000):
        with pytest.raises(InvalidRequest):
            client.put("k", bytes(size))


def test_options_override_the_clients_own(server, connect):
    client = connect(server.endpoints, options=[("grpc.max_receive_message_length", 500)])
    client.put("k", bytes(1000))
    with pytest.raises(ResponseTooLarge, match=r"larger than max.*was applied"):
        client.delete("k", prev_kv=True)
    assert client.value("k") is None


def test_history_includes_deletions_and_starts_at_the_compaction(client):
    def values():
        return [event.value for event in client.history("k")]

    client.compact(client.put("other").header.revision)
    assert values() == []
    client.put("k", "1")
    second = client.put("k", "2").header.revision
    client.put("other")
    client.delete("k")
    client.put("k", "3")
    assert values() == ["1", "2", None, "3"]
    client.compact(second + 1)
    assert client.history("k")[0].revision == second
    client.delete("k")
    client.put("other")
    assert values() == ["2", None, "3", None]
    client.put("k", "4")
    client.compact(client.put("other").header.revision)
    assert values() == ["4"]


def test_status_members_and_snapshot(client):
    [member] = client.members()
    assert (member.name, member.ID) == ("m0", client.status().leader)
    assert sum(len(part.blob) for part in client.snapshot()) % 512 == 32


def test_call_renews_a_lease_once(client):
    request = rpc_pb2.LeaseKeepAliveRequest(ID=client.lease(60).id)
    assert client.call("Lease/LeaseKeepAlive", request).TTL == 60
