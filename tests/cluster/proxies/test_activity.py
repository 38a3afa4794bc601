"""The proxy follows what a program does, says it in words, and stops chosen writes."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

import grpc
import pytest

from kvstore.client import Client, Key, OutcomeUnknown, Put, Rpcs, open_channel
from kvstore.cluster.proxies.rpcs import aims
from kvstore.cluster.proxies.rpcs.activity import Activity
from kvstore.cluster.recording.recorder import Recorder
from kvstore.cluster.recording.sentences import request_text, response_text
from kvstore.pb import rpc_pb2
from kvstore.testing import wait_until

pytestmark = [pytest.mark.medium, pytest.mark.etcd(call_faults=True, links=False)]


@pytest.fixture
def records(etcd):
    etcd.calls.follow(Recorder(time.monotonic_ns), Activity())
    return lambda: etcd.calls.recorded(Recorder.calls)["program"]


def test_a_record_says_what_was_compared_written_and_got(etcd, records):
    client = etcd.client()
    client.txn(Key("a").missing, then=Put("a", "line\n" + "x" * 1000))
    with etcd.lose_answer(count=1), pytest.raises(OutcomeUnknown):
        client.put("b", b"\xff")
    client.get("b")
    txn, put, get = (record for record in records() if record.method != "Check")
    assert request_text(txn).startswith('if version("a") = 0 then put "a" = "line\\nxxx')
    assert len(request_text(txn)) < 120
    assert (txn.revision, put.revision, get.revision) == (2, 3, 0)
    assert (put.fault, response_text(get)) == ("lose-answer", '"b" = "\\xff" (revision 3)')


def test_a_reset_cuts_the_watch_on_its_connection_and_a_client_only_closes_its_own(etcd, records):
    client = etcd.client()
    with open_channel(etcd.endpoints[0]) as channel:
        rpcs = Rpcs(channel)
        creates = [rpc_pb2.WatchRequest(create_request={"key": key}) for key in (b"other", b"a")]
        stream = rpcs["Watch/Watch"](iter(creates[:1]), timeout=60)
        assert next(stream).created
        stream.cancel()
        stream = rpcs["Watch/Watch"](iter(creates[1:]), timeout=60)
        assert next(stream).created
        revision = client.put("a", "1").header.revision
        assert next(stream).events
        with etcd.lose_answer(count=1, error="reset"), pytest.raises(grpc.RpcError):
            rpcs["KV/Put"](rpc_pb2.PutRequest(key=b"b"), timeout=60)
    closed, cut = (watch for call in records() for watch in call.watches)
    assert (closed.ending, cut.ending) == ("closed", "cut")
    assert (cut.span.key, cut.first, cut.last) == (b"a", revision, revision)


def test_a_watch_that_is_cancelled_before_it_is_created_is_closed_by_its_client(etcd, records):
    create = rpc_pb2.WatchRequest(create_request={"key": b"a", "watch_id": 7})
    cancel = rpc_pb2.WatchRequest(cancel_request={"watch_id": 7})
    with open_channel(etcd.endpoints[0]) as channel:
        stream = Rpcs(channel)["Watch/Watch"](iter([create, cancel]), timeout=60)
        assert next(stream).created
        assert next(stream).canceled
        assert [watch.ending for call in records() for watch in call.watches] == ["closed"]


def test_only_a_holders_write_is_stopped_and_it_arrives_when_it_is_released(etcd, records):
    point = aims.before_a_write(lambda write: True)
    release = etcd.calls.stop_at(point, forward=True)
    with Client(etcd.calls.endpoints("holder"), timeout_s=60) as holder:
        lock = holder.lock("job", ttl=60)
        etcd.client().put("other", "passes")
        with ThreadPoolExecutor() as pool:
            writing = pool.submit(holder.put, "total", "1")
            write = wait_until(lambda: point.hit, 60, "the write is stopped")
            assert (write.caller, write.leased.key, write.leased.ttl_s) == ("holder", lock.key, 60)
            assert etcd.client().value("total") is None
            release()
            writing.result()
    assert etcd.client().value("total") == "1"


def test_each_stop_between_two_writes_tries_another_location(etcd, records):
    client, stopped = etcd.client(timeout_s=60), []
    client.put("start", "")
    for _ in range(3):
        point = aims.between_writes(lambda write: True)
        release = etcd.calls.stop_at(point, forward=True)
        with ThreadPoolExecutor() as pool:
            keys = ("first/1", "second/1", "third/1")
            writing = pool.submit(lambda keys=keys: [client.put(key) for key in keys])
            stopped.append(wait_until(lambda point=point: point.hit, 60, "a write is stopped"))
            release()
            writing.result()
    assert len({(write.previous, write.shape) for write in stopped}) == 3


def test_the_member_list_keeps_a_caller_on_its_own_ports(etcd):
    """Patroni moves to the members that are listed, and would no longer be told from others."""
    own = etcd.calls.endpoints("copy")
    with Client(own, timeout_s=60) as client:
        assert sorted(m.clientURLs[0] for m in client.members()) == sorted(
            f"http://{e}" for e in own
        )
    with urlopen(f"http://{own[0]}/v3/cluster/member/list", b"{}", timeout=60) as answer:
        assert [f"http://{own[0]}"] in [m["clientURLs"] for m in json.load(answer)["members"]]
    assert sorted(m.clientURLs[0] for m in etcd.client().members()) == sorted(etcd.client_urls)


def test_a_leaders_key_comes_before_the_keys_that_all_copies_have(etcd):
    etcd.calls.follow(Recorder(time.monotonic_ns), activity := Activity())
    for name, keys in (("a", ["pg/members/a"]), ("b", ["pg/members/b", "pg/leader"])):
        with Client(etcd.calls.endpoints(name), timeout_s=60) as client:
            lease = client.lease(60, renew=False)
            for key in keys:
                client.put(key, name, lease=lease)
    assert [leased.key for leased in activity.exclusive_first()][:2] == [
        b"pg/leader",
        b"pg/members/a",
    ]
