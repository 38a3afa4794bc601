"""KV.RangeStream on real members: parts, slow readers, compactions and snapshots in the middle.

etcd has it from 3.7 on, so ``E2E_PROGRAM=etcd`` (3.5) can only show how it refuses.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore.cluster.processes.launch import wait_until
from kvstore.pb import rpc_pb2
from tests.harness.client import Client, prefix_end, put_op
from tests.harness.cluster import Cluster, reference_under_test

pytestmark = pytest.mark.skipif(reference_under_test(), reason="etcd 3.5 has no RangeStream")

DEADLINE_SECONDS = 60.0
VALUE = b"v" * 50_000
KEYS = 400
"""20 MB, many times what may wait unread between the member and a client."""
BATCH = 10
SLOW = [("grpc.http2.bdp_probe", 0)]
"""A slow reader takes 64 KB at most until they are read. By default gRPC lets come what the line
seems to hold: on a slow machine that was all of the 20 MB."""
WINDOW = 256
"""Entries that the leader sends to a member that does not answer (`raft.Config`)."""


def stream(client: Client, **fields: Any) -> Any:
    call = client.channel.unary_stream(
        "/etcdserverpb.KV/RangeStream",
        request_serializer=rpc_pb2.RangeRequest.SerializeToString,
        response_deserializer=rpc_pb2.RangeStreamResponse.FromString,
    )
    return call(rpc_pb2.RangeRequest(**fields), timeout=DEADLINE_SECONDS)


def ended(parts: Any) -> tuple[grpc.StatusCode, str, int]:
    """Read on to the error: its code and text, and how many keys came before it."""
    count = 0
    try:
        for part in parts:
            count += len(part.range_response.kvs)
    except grpc.RpcError as error:
        status: Any = error
        return status.code(), status.details(), count
    raise AssertionError(f"it ended well, after {count} keys")


def fill(client: Client, prefix: bytes, keys: int = KEYS) -> dict[str, bytes]:
    """Write the keys; the fields of a request for them."""
    for first in range(0, keys, BATCH):
        client.txn([], [put_op(prefix + b"%05d" % n, VALUE) for n in range(first, first + BATCH)])
    return {"key": prefix, "range_end": prefix_end(prefix)}


def test_parts_merge_to_the_answer_of_range(cluster: Cluster) -> None:
    """RST-01, RST-03, RST-05, RST-08: on every member, for requests of all kinds."""
    keys = 100  # more than grpc takes in one message
    interval = fill(cluster.client(0), b"merge/", keys)
    requests: list[dict[str, Any]] = [
        interval,
        {**interval, "limit": 7},
        {**interval, "limit": keys},
        {**interval, "keys_only": True},
        {**interval, "count_only": True},
        {**interval, "revision": cluster.client(0).get(b"x").header.revision - 1},
        {"key": b"merge/00007"},
        {"key": b"merge/nothing"},
        {"key": b"z", "range_end": b"a"},
    ]
    for request in requests:
        for i in range(3):
            client = cluster.client(i)
            parts = [part.range_response for part in stream(client, **request)]
            assert all(part.kvs and not part.HasField("header") for part in parts[:-1])
            assert all(not part.more and not part.count for part in parts[:-1])
            assert parts[-1].kvs or len(parts) == 1
            whole = rpc_pb2.RangeResponse()
            for part in parts:
                whole.MergeFrom(part)
            assert whole == client.get(**request)
            assert max(part.ByteSize() for part in parts) < 4 << 20, "grpc's own default limit"


def test_a_reader_that_stops_at_a_full_page_has_the_revision_and_the_count(single: Cluster) -> None:
    """RST-03, RST-08: kube-apiserver reads its pages like this."""
    client, keys = single.client(0), 20
    interval = fill(client, b"pages/", keys)
    revision = client.get(b"x").header.revision
    for limit in range(1, keys + 1):
        parts, seen = stream(client, **interval, limit=limit), 0
        while seen < limit:
            part = next(parts).range_response
            seen += len(part.kvs)
        parts.cancel()
        assert (part.header.revision, part.count, part.more) == (revision, keys, limit < keys)


def test_bad_requests_are_refused_before_anything_is_sent(single: Cluster) -> None:
    """RST-01, RST-02: with Range's errors, and Unimplemented for what it does not do."""
    client = single.client(0)
    target, order = rpc_pb2.RangeRequest.CREATE, rpc_pb2.RangeRequest.ASCEND
    refusals: list[tuple[dict[str, Any], grpc.StatusCode, str]] = [
        ({}, grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: key is not provided"),
        (
            {"key": b"a", "sort_order": 9},
            grpc.StatusCode.INVALID_ARGUMENT,
            "etcdserver: invalid sort option",
        ),
        (
            {"key": b"a", "sort_order": order, "sort_target": target},
            grpc.StatusCode.UNIMPLEMENTED,
            "RangeStream does not support custom sort orders",
        ),
        (
            {"key": b"a", "max_mod_revision": 3},
            grpc.StatusCode.UNIMPLEMENTED,
            "RangeStream does not support revision filters",
        ),
        (
            {"key": b"a", "revision": 2**62},
            grpc.StatusCode.OUT_OF_RANGE,
            "etcdserver: mvcc: required revision is a future revision",
        ),
    ]
    for fields, code, text in refusals:
        assert ended(stream(client, **fields)) == (code, text, 0)


def test_writes_behind_a_slow_reader_are_not_seen(single: Cluster) -> None:
    """RST-04: header and content are of the moment when it began."""
    client = single.client(0)
    interval = fill(client, b"slow/")
    began = single.client(0).get(b"x").header.revision
    slow = Client(single.endpoints[0], SLOW)
    parts = stream(slow, **interval)
    first = next(parts).range_response
    for n in range(0, KEYS, 7):
        client.put(b"slow/%05d" % n, b"new")
    client.delete(b"slow/%05d" % (KEYS - 1))
    client.put(b"slow/new", b"")
    kvs, last = list(first.kvs), first
    for part in parts:
        last = part.range_response
        kvs += last.kvs
    slow.close()
    assert [kv.key for kv in kvs] == [b"slow/%05d" % n for n in range(KEYS)]
    assert {kv.value for kv in kvs} == {VALUE}
    assert (last.header.revision, last.count, last.more) == (began, KEYS, False)


@pytest.mark.long
def test_a_compaction_ends_a_slow_reader(single: Cluster) -> None:
    """RST-06: after part of the data, and the compaction does not wait for it."""
    client = single.client(0)
    interval = fill(client, b"compact/")
    slow = Client(single.endpoints[0], SLOW)
    parts = stream(slow, **interval)
    next(parts)
    client.compact(client.put(b"x", b"").header.revision, physical=True)
    code, text, count = ended(parts)
    slow.close()
    assert (code, text) == (
        grpc.StatusCode.OUT_OF_RANGE,
        "etcdserver: mvcc: required revision has been compacted",
    )
    assert count < KEYS


@pytest.mark.long
def test_readers_that_do_not_read_cost_little_and_hinder_nobody(single: Cluster) -> None:
    """RST-07: a hundred streams of 20 MB each, of which nothing but the first part is taken."""
    client = single.client(0)
    interval = fill(client, b"idle/")
    before = single.rss_kib(0)
    clients = [Client(single.endpoints[0], SLOW) for _ in range(20)]
    streams = [stream(one, **interval) for one in clients for _ in range(5)]
    for parts in streams:
        next(parts)
    assert client.put(b"others", b"go on", timeout=DEADLINE_SECONDS).header.revision
    assert len(client.get(**interval, timeout=DEADLINE_SECONDS).kvs) == KEYS
    grown_kib = single.rss_kib(0) - before
    assert grown_kib < 100 * 5 * 1024, "about 2 MB for a stream, never its 20"
    for parts in streams:
        parts.cancel()
    for one in clients:
        one.close()


@pytest.mark.long
def test_a_snapshot_ends_a_reader_of_what_it_replaced(tmp_path: Path) -> None:
    """RST-06: the rest would be of another store."""
    flags = ("--snapshot-count=100", "--snapshot-catchup-entries=10")
    with Cluster(3, tmp_path, flags=flags) as cluster:
        cluster.start()
        away, other = cluster.followers()
        interval = fill(cluster.client(other), b"replaced/")
        needed = cluster.client(other).status().raftIndex + WINDOW
        slow = Client(cluster.endpoints[away], SLOW)
        parts = stream(slow, **interval)
        next(parts)
        cluster.pause_with_clients(away)
        cluster.lose_log(cluster.leader(), needed)
        cluster.resume(away)
        wait_until(_says(cluster, away, "installed a snapshot"), DEADLINE_SECONDS, "a snapshot")
        code, text, count = ended(parts)
        slow.close()
        assert (code, text) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: leader changed")
        assert count < KEYS
        assert len(cluster.client(away).get(**interval).kvs) == KEYS


def _says(cluster: Cluster, i: int, text: str) -> Callable[[], bool]:
    path = cluster.members[i].log_path
    return lambda: text in path.read_text(errors="replace")
