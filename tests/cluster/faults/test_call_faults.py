"""Faults on calls, as gRPC clients and clients of the JSON gateway see them."""

import base64
import contextlib
import http.client
import json
import queue
import ssl
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from kvstore.api import errors
from kvstore.client import Rpcs, open_channel
from kvstore.cluster.faults import calls
from kvstore.cluster.proxies.rpcs import rules, watches
from kvstore.pb import rpc_pb2
from kvstore.testing import Cluster, FaultMissed, FaultUnavailable, wait_until
from tests.harness.etcdctl import run_etcdctl

DEADLINE_S = 30.0
pytestmark = pytest.mark.usefixtures("no_task_errors")


class Failed(Exception):
    """A call's gRPC code and message."""


class Grpc:
    def __init__(self, cluster):
        self.channel = open_channel(cluster.endpoints[0], cluster.tls)
        self.rpcs, self.metadata = Rpcs(self.channel), ()
        self.close = self.channel.close

    def call(self, name, request, timeout_s=DEADLINE_S):
        try:
            return self.rpcs[name](
                request, timeout=timeout_s, metadata=self.metadata, wait_for_ready=True
            )
        except grpc.RpcError as error:
            raise Failed(error.code().value[0], error.details()) from None

    def put(self, key, value=b"1", timeout_s=DEADLINE_S):
        self.call("KV/Put", rpc_pb2.PutRequest(key=key, value=value), timeout_s)

    def get(self, key):
        found = self.call("KV/Range", rpc_pb2.RangeRequest(key=key)).kvs
        return found[0].value if found else None

    def log_in(self):
        request = rpc_pb2.AuthenticateRequest(name="root", password="root")
        self.metadata = (("token", self.call("Auth/Authenticate", request).token),)

    def watch(self, key, start=0):
        """Return an iterator of (values, compact_revision), once the watch exists."""
        stream = self.rpcs["Watch/Watch"](iter([create(key, start)]), timeout=DEADLINE_S)
        assert next(stream).created
        return (([e.kv.value for e in each.events], each.compact_revision) for each in stream)


class Json:
    def __init__(self, cluster):
        self.cluster, self.headers, self.opened = cluster, {}, []
        self.connection = self.connect()

    def connect(self):
        address, tls = self.cluster.endpoints[0], self.cluster.tls
        if tls is None:
            made = http.client.HTTPConnection(address, timeout=DEADLINE_S)
        else:
            context = ssl.create_default_context(cafile=tls.cacert)
            made = http.client.HTTPSConnection(address, timeout=DEADLINE_S, context=context)
        self.opened.append(made)
        return made

    def close(self):
        for each in self.opened:
            each.close()

    def call(self, path, body, timeout_s=DEADLINE_S):
        try:
            self.connection.request("POST", f"/v3/{path}", json.dumps(body), self.headers)
            self.connection.sock.settimeout(timeout_s)
            response = self.connection.getresponse()
        except OSError as error:
            self.connection.close()
            raise Failed(4 if isinstance(error, TimeoutError) else 14, str(error)) from None
        answer = json.load(response)
        if response.status != 200:
            raise Failed(answer["code"], answer["message"])
        return answer

    def put(self, key, value=b"1", timeout_s=DEADLINE_S):
        self.call("kv/put", {"key": text(key), "value": text(value)}, timeout_s)

    def get(self, key):
        found = self.call("kv/range", {"key": text(key)}).get("kvs")
        return base64.b64decode(found[0]["value"]) if found else None

    def log_in(self):
        self.headers = {}
        token = self.call("auth/authenticate", {"name": "root", "password": "root"})["token"]
        self.headers = {"Authorization": token}

    def watch(self, key, start=0):
        connection = self.connect()
        body = {"create_request": {"key": text(key), "start_revision": start}}
        connection.request("POST", "/v3/watch", json.dumps(body))
        self.opened.append(response := connection.getresponse())
        results = (json.loads(line)["result"] for line in response)
        assert next(results)["created"]
        return (
            (
                [base64.b64decode(event["kv"]["value"]) for event in each.get("events", ())],
                int(each.get("compact_revision", 0)),
            )
            for each in results
        )


def text(data):
    return base64.b64encode(data).decode()


def create(key, start=0):
    request = rpc_pb2.WatchCreateRequest(key=key, start_revision=start)
    return rpc_pb2.WatchRequest(create_request=request)


def outcome(call, *args):
    try:
        call(*args)
    except Failed as failed:
        return failed.args
    return "ok"


@pytest.fixture(
    scope="module", params=[False, pytest.param(True, marks=pytest.mark.long)], ids=["plain", "tls"]
)
def started(request, tmp_path_factory, program):
    directory = tmp_path_factory.mktemp("calls")
    options = {"links": False, "call_faults": True, "tls": request.param}
    with Cluster(1, directory, program=program, **options) as made:
        made.start()
        yield made


@pytest.fixture
def cluster(started):
    yield started
    started.heal()
    assert started.faults == []


@pytest.fixture(params=[Grpc, Json])
def client(request, cluster):
    with contextlib.closing(request.param(cluster)) as made:
        yield made


@pytest.fixture
def rpc(cluster):
    with contextlib.closing(Grpc(cluster)) as made:
        yield made


@pytest.fixture
def key():
    return f"{uuid.uuid4().hex}/".encode()


@pytest.mark.medium
@pytest.mark.parametrize("error", ["timeout", "reset", "hang"])
def test_a_write_is_applied_and_its_answer_is_lost(cluster, client, key, error):
    with cluster.lose_answer(count=1, error=error) as fault:
        assert client.get(key) is None
        code, message = outcome(client.put, key, b"1", 0.5 if error == "hang" else DEADLINE_S)
        assert code == (4 if error == "hang" else 14)
        assert (message == errors.TIMEOUT.message) == (error == "timeout")
        if error == "reset":  # grpcio may try the broken connection once more
            wait_until(lambda: outcome(client.get, key) == "ok", DEADLINE_S, "it reconnects")
        assert wait_until(lambda: client.get(key), DEADLINE_S, "it is applied") == b"1"
        client.put(key, b"2")
    assert fault.proof == "1 call"


@pytest.mark.medium
def test_only_a_transaction_that_wrote_loses_its_answer(cluster, rpc, key):
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=b"1"))
    get = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))

    def swap(version):
        compare = rpc_pb2.Compare(key=key, target="VERSION", version=version)
        rpc.call("KV/Txn", rpc_pb2.TxnRequest(compare=[compare], success=[put], failure=[get]))

    with cluster.lose_answer(prefix=key):
        assert [outcome(swap, 5), outcome(swap, 0)] == ["ok", errors.TIMEOUT]
        refused = rpc_pb2.PutRequest(key=key, lease=1)
        assert outcome(rpc.call, "KV/Put", refused) == errors.LEASE_NOT_FOUND


@pytest.mark.medium
def test_each_error_arrives_as_etcd_sends_it_and_nothing_is_applied(cluster, client, key):
    for name in rules.ERRORS.keys() - {"reset", "hang"}:
        with cluster.fail(name):
            assert outcome(client.put, key) == rules.ERRORS[name]
    with cluster.fail("no-space"):
        assert outcome(client.put, key, bytes(1_000_000)) == errors.NO_SPACE
    assert client.get(key) is None


def test_the_help_names_every_error():
    words = f"{Cluster.fail.__doc__} {Cluster.lose_answer.__doc__}".replace(",", " ").split()
    assert set(rules.ERRORS) <= set(words)


@pytest.mark.medium
def test_calls_are_selected_by_method_prefix_and_count(cluster, client, key):
    with cluster.fail("no-leader", method="put", prefix=key, count=2) as fault:
        assert [outcome(client.get, key), outcome(client.put, b"other")] == ["ok", "ok"]
        assert [outcome(client.put, key + b"a") for _ in range(3)] == [errors.NO_LEADER] * 2 + [
            "ok"
        ]
        assert (fault.hits, fault.active) == (2, False)


@pytest.mark.medium
def test_a_seed_repeats_which_calls_are_hit(cluster, rpc, key):
    def hit(seed):
        with cluster.fail("no-leader", rate=0.3, seed=seed):
            return [outcome(rpc.get, key) != "ok" for _ in range(60)]

    first = hit(1)
    assert 8 < sum(first) < 30
    assert hit(1) == first != hit(2)


@pytest.mark.parametrize(
    ("key", "end", "touched"),
    [
        (b"a/1", b"", True),
        (b"a", b"", False),
        (b"a", b"b", True),
        (b"a", b"a/", False),
        (b"\0", b"\0", True),
        (b"a0", b"\0", False),
    ],
)
def test_a_range_is_selected_if_it_overlaps_the_prefix(key, end, touched):
    assert rules.touches([(key, end)], b"a/") is touched


@pytest.mark.medium
def test_a_delayed_answer_is_applied_first_and_blocks_no_other(cluster, rpc, client, key):
    with cluster.delay(0.2, method="Range"):
        began = time.monotonic()
        client.get(key)
        assert time.monotonic() - began >= 0.2
    with ThreadPoolExecutor() as threads, cluster.delay(3600, method="Put") as fault:
        put = threads.submit(client.put, key)
        fault.wait(DEADLINE_S)
        assert rpc.get(key) == b"1"
        assert not put.done()
    assert put.exception() is None


@pytest.mark.medium
def test_a_silent_watch_gets_everything_after_healing(cluster, client, key):
    silent, other = client.watch(key + b"a"), client.watch(key + b"b")
    with ThreadPoolExecutor() as threads, cluster.silence_watch(prefix=key + b"a") as fault:
        first = threads.submit(next, silent)
        newer = client.watch(key + b"a")
        client.put(key + b"a", b"1")
        client.put(key + b"b", b"2")
        assert [next(newer), next(other)] == [([b"1"], 0), ([b"2"], 0)]
        assert not first.done()
    assert (first.result(), fault.proof) == (([b"1"], 0), "1 watch")


@pytest.mark.medium
def test_silence_spares_the_streams_other_watches_but_not_its_progress(cluster, rpc, key):
    requests = queue.Queue()
    stream = rpc.rpcs["Watch/Watch"](iter(requests.get, None), timeout=DEADLINE_S)
    for suffix in (b"a", b"b"):
        requests.put(create(key + suffix))
        assert next(stream).created
    with cluster.silence_watch(prefix=key + b"a"):
        rpc.put(key + b"a")
        rpc.put(key + b"b")
        assert next(stream).events[0].kv.key == key + b"b"
        requests.put(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))
        requests.put(create(key + b"c"))
        assert next(stream).created
    assert next(stream).events[0].kv.key == key + b"a"
    assert next(stream).watch_id == -1
    requests.put(None)


@pytest.mark.medium
def test_a_silent_watch_loses_nothing_beyond_the_proxys_buffer(cluster, client, key, monkeypatch):
    monkeypatch.setattr(watches, "HELD_BYTES", 100_000)
    watch, values = client.watch(key), [bytes([i]) * 80_000 for i in range(10)]
    with cluster.silence_watch(prefix=key):
        for value in values:
            client.put(key, value)
    got = []
    while len(got) < len(values):
        got += next(watch)[0]
    assert got == values


@pytest.mark.medium
def test_a_compacted_watch_cannot_resume(cluster, rpc, client, key):
    watch = client.watch(key)
    client.put(key)
    assert next(watch) == ([b"1"], 0)
    seen = rpc.call("KV/Range", rpc_pb2.RangeRequest(key=key)).header.revision
    assert cluster.compact_watch(prefix=key).hits == 1
    values, compacted = next(watch)
    assert (values, compacted > seen + 1) == ([], True)
    assert next(client.watch(key, seen + 1)) == ([], compacted)
    assert client.get(calls.SCRATCH_KEY) is None


@pytest.mark.medium
@pytest.mark.parametrize("ahead", [0, 1])
def test_a_compaction_spares_a_watch_that_starts_at_its_revision_or_later(
    cluster, rpc, client, key, ahead
):
    # The fault puts and deletes a key, and compacts at the deletion.
    compacted = rpc.call("KV/Range", rpc_pb2.RangeRequest(key=key)).header.revision + 2
    behind, spared = client.watch(key, compacted - 1), client.watch(key, compacted + ahead)
    assert cluster.compact_watch(prefix=key).hits == 1
    assert next(behind) == ([], compacted)
    client.put(key)
    assert next(spared) == ([b"1"], 0)


@pytest.mark.medium
def test_a_compaction_misses_if_all_watches_start_in_the_future(cluster, rpc, client, key):
    now = rpc.call("KV/Range", rpc_pb2.RangeRequest(key=key)).header.revision
    watch = client.watch(key, now + 3)
    with pytest.raises(FaultMissed, match=f"that starts before revision {now + 2}"):
        cluster.compact_watch(prefix=key)
    client.put(key)
    assert next(watch) == ([b"1"], 0)


@pytest.mark.medium
def test_a_compaction_that_fails_halfway_leaves_no_key(cluster, client, key, monkeypatch):
    call, errors = cluster.admin.call, [grpc.RpcError("the leader has died")]

    def fail_once(number, name, request):
        if name == "KV/DeleteRange" and errors:
            raise errors.pop()
        return call(number, name, request)

    watch = client.watch(key)
    client.put(key)
    assert next(watch) == ([b"1"], 0)
    monkeypatch.setattr(cluster.admin, "call", fail_once)
    with pytest.raises(grpc.RpcError, match="has died"):
        cluster.compact_watch(prefix=key)
    monkeypatch.undo()
    assert client.get(calls.SCRATCH_KEY) is None


@pytest.mark.medium
def test_a_cut_watch_gets_no_held_event_and_the_next_one_only_its_creation(cluster, rpc, key):
    def watch():
        stream = rpc.rpcs["Watch/Watch"](iter([create(key, start)]), timeout=DEADLINE_S)
        assert next(stream).created
        return stream

    start = rpc.call("KV/Range", rpc_pb2.RangeRequest(key=key)).header.revision + 1
    first = watch()
    with cluster.cut_watch(prefix=key, delay_s=2, again=1) as fault:
        assert "with events held back for 2 s first, and a cut of the next watch too" in str(fault)
        rpc.put(key)
        for stream in (lambda: first, watch):
            with pytest.raises(grpc.RpcError, match="server stopped"):
                next(stream())
        assert (fault.hits, fault.active) == (2, False)
        assert next(watch()).events


@pytest.mark.medium
def test_a_cut_that_is_healed_early_delivers_the_events(cluster, client, key):
    watch = client.watch(key)
    fault = cluster.cut_watch(prefix=key, delay_s=600)
    client.put(key)
    fault.heal()
    assert (next(watch), fault.hits) == (([b"1"], 0), 0)


@pytest.mark.medium
def test_only_the_release_of_a_leased_key_fails(cluster, rpc, key):
    used, unused = (rpc.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=60)) for _ in "ab")
    rpc.call("KV/Put", rpc_pb2.PutRequest(key=key, lease=used.ID))
    rpc.put(key + b"plain")
    delete = rpc_pb2.DeleteRangeRequest(key=key)
    releases = {
        "KV/DeleteRange": delete,
        "KV/Txn": rpc_pb2.TxnRequest(success=[{"request_delete_range": delete}]),
        "Lease/LeaseRevoke": rpc_pb2.LeaseRevokeRequest(ID=used.ID),
    }
    with cluster.fail_release() as fault:
        for name, request in releases.items():
            with pytest.raises(Failed, match="no leader"):
                rpc.call(name, request)
        assert rpc.call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=key + b"plain")).deleted
        rpc.call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=unused.ID))
    assert (fault.hits, rpc.call("KV/DeleteRange", delete).deleted) == (3, 1)


@pytest.mark.medium
def test_renewals_fail_by_default_and_watches_only_by_name(cluster, rpc, key):
    lease = rpc.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=60)).ID
    requests = queue.Queue()
    stream = rpc.rpcs["Lease/LeaseKeepAlive"](iter(requests.get, None), timeout=DEADLINE_S)
    requests.put(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
    assert next(stream).TTL == 60
    cluster.fail("no-leader")
    requests.put(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
    with pytest.raises(grpc.RpcError, match="no leader"):
        next(stream)
    requests.put(None)
    rpc.watch(key)
    cluster.fail("no-leader", method="Watch")
    with pytest.raises(grpc.RpcError, match="no leader"):
        rpc.watch(key)


@pytest.mark.medium
@pytest.mark.parametrize("kind", [Grpc, Json])
def test_an_expired_token_is_refused_until_a_new_login(tmp_path, program, kind):
    options = {"links": False, "call_faults": True, "users": {"root": "root"}}
    with Cluster(1, tmp_path, program=program, **options) as cluster:
        cluster.start()
        with pytest.raises(FaultMissed, match="no client has a token"):
            cluster.expire_tokens()
        with contextlib.closing(kind(cluster)) as client:
            client.log_in()
            client.put(b"a")
            assert cluster.expire_tokens().proof == "1 token"
            assert outcome(client.put, b"a", b"2") == errors.INVALID_AUTH_TOKEN
            client.log_in()
            assert client.get(b"a") == b"1"


@pytest.mark.medium
def test_etcdctl_sees_the_faults(cluster, key):
    def etcdctl(*words):
        flags = ["--cacert", cluster.tls.cacert] if cluster.tls else []
        return run_etcdctl([*flags, *words], cluster.client_urls, None, DEADLINE_S)

    with cluster.lose_answer(method="Put"):
        assert "etcdserver: request timed out" in etcdctl("put", key.decode(), "v").stderr
    assert etcdctl("get", key.decode(), "--print-value-only").stdout == "v\n"


@pytest.mark.medium
def test_a_fault_that_hits_nothing_says_so(cluster, key):
    with pytest.raises(FaultMissed, match="hit no call"), cluster.lose_answer(prefix=key):
        pass
    for fault in (cluster.silence_watch, cluster.compact_watch):
        with pytest.raises(FaultMissed, match="no client has an open watch under"):
            fault(prefix=key)


@pytest.mark.parametrize(
    ("fault", "arguments", "said"),
    [
        ("fail", {"error": "oops"}, "'oops' is unknown; use one of timeout"),
        ("lose_answer", {"error": "no-leader"}, "promises that nothing was applied"),
        ("lose_answer", {"method": "Putt"}, "no method 'Putt'; try Put"),
        ("lose_answer", {"count": 0}, "count: "),
        ("lose_answer", {"rate": 30}, "rate: "),
        ("delay", {"delay_s": -1}, "number of seconds above 0"),
        ("delay", {"delay_s": "200ms"}, "number of seconds above 0"),
    ],
)
def test_bad_arguments_are_named(tmp_path, fault, arguments, said):
    with Cluster(1, tmp_path, links=False) as cluster, pytest.raises(ValueError, match=said):
        getattr(cluster, fault)(**arguments)


@pytest.mark.medium
def test_the_missing_proxy_is_named(tmp_path):
    with Cluster(1, tmp_path) as cluster, pytest.raises(FaultUnavailable, match="call_faults=True"):
        cluster.lose_answer()
