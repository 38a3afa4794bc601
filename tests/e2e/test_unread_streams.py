"""Clients that do not read have used up a member's budget. Everybody is still served correctly."""

import base64
import contextlib
import http.client
import json
import os

import pytest

from kvstore.client import Client
from kvstore.client.credentials import TlsFiles
from kvstore.pb import rpc_pb2
from kvstore.server.front.unread import ALL_BYTES, RESERVE_BYTES, RESERVE_SHARES
from kvstore.server.gateway.streams import COPIES
from kvstore.server.unsent import BEGUN_BYTES, WAITING_BYTES
from kvstore.server.watch.producer import OVERTAKEN
from kvstore.testing.launch.processes import free_ports, wait_until
from tests.harness import secure, unread
from tests.harness.cluster import Cluster, reference_under_test
from tests.harness.etcdctl import EtcdctlStream
from tests.harness.http_client import LineStream
from tests.harness.prometheus import scrape

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(reference_under_test(), reason="etcd has no such budget"),
]

WAIT_S = 120
LARGE = 1_000_000
KEYS = 700
"""With values of 4 kB, their events are a short backlog of 2.8 MB."""
FIRST = 2


def key(number):
    return b"k/%03d" % number


def watch_request(key, range_end=b"", start_revision=FIRST):
    create = rpc_pb2.WatchCreateRequest(key=key, range_end=range_end, start_revision=start_revision)
    return rpc_pb2.WatchRequest(create_request=create)


def read_watch(streams, number=0):
    return rpc_pb2.WatchResponse.FromString(streams.read(number))


def count_that_fit(size):
    """Return how many unread responses of a size a member admits before such reads wait."""
    limit = max(ALL_BYTES, ALL_BYTES + RESERVE_BYTES - RESERVE_SHARES * size)
    return limit // size + 1


class Member:
    """One member with `KEYS` small keys."""

    def __init__(self, cluster, stack, metrics_endpoint=None, tls=None):
        self.endpoint = cluster.endpoints[0]
        self.client = stack.enter_context(Client([self.endpoint], tls=tls, timeout_s=WAIT_S))
        self._metrics_endpoint = metrics_endpoint or self.endpoint
        self._credentials = tls and TlsFiles(tls).credentials()
        self.values = [os.urandom(2000).hex().encode() for _ in range(KEYS)]
        for number, value in enumerate(self.values):
            self.client.put(key(number), value)
        self._stack = stack

    def streams(self, method, **options):
        options["credentials"] = self._credentials
        streams = unread.GrpcioStreams(self.endpoint, method, **options)
        return self._stack.enter_context(contextlib.closing(streams))

    def read_range(self, request):
        reader = self.streams(unread.RANGE, connections=1)
        reader.open(request)
        return rpc_pb2.RangeResponse.FromString(reader.read(0))

    def relay(self):
        relay = unread.StallingRelay(self.endpoint, after_bytes=100_000)
        return self._stack.enter_context(contextlib.closing(relay))

    def gateway_watch(self):
        """Watch all small keys, and read only the created reply."""
        create = {"key": "ay8=", "range_end": "azA=", "start_revision": FIRST}
        port = int(self.endpoint.rpartition(":")[2])
        lines = self._stack.enter_context(LineStream(port, "/v3/watch", {"create_request": create}))
        assert lines.result()["created"]
        return lines

    def wait_for(self, count, metric, **labels):
        def is_reached():
            return scrape(self._metrics_endpoint).sum(metric, **labels) >= count

        wait_until(is_reached, WAIT_S, f"{count} of {metric}")

    def wait_for_events(self, count):
        self.wait_for(count, "etcd_debugging_mvcc_events_total")

    def use_up(self, limit):
        """Open unread watches of one large event each, until they exceed a limit of the budget."""
        self.idle = self.streams(unread.WATCH, connections=2)
        self.idle_count = limit // LARGE + 3
        for number in range(self.idle_count):
            self.client.put(f"large/{number}", bytes(LARGE))
            self.idle.open(watch_request(b"large/%d" % number))
            self.wait_for_events(number + 1)
        self.client.put("last", "")
        # Small events fill what the large ones have left.
        for number in range(20):
            self.idle.open(watch_request(key(number * 20), key(number * 20 + 20)))
            self.wait_for_events(self.idle_count + 20 * (number + 1))

    def compact(self):
        revision = self.client.put("last", "").header.revision
        self.client.compact(revision)
        return revision


@pytest.fixture
def member(tmp_path):
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Cluster(1, tmp_path, flags=["--unsafe-no-fsync"]))
        cluster.start()
        yield Member(cluster, stack)


@pytest.fixture
def secure_member(tmp_path):
    folder = secure.make(tmp_path / "certificates")
    metrics_endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    flags = ["--unsafe-no-fsync", f"--listen-metrics-urls=http://{metrics_endpoint}"]
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(secure.SecureCluster(1, tmp_path, folder, *flags))
        cluster.start()
        cluster.add_users()
        yield Member(cluster, stack, metrics_endpoint, folder.of_user("root"))


@pytest.mark.parametrize("fixture", ["member", "secure_member"])
def test_readers_get_a_short_backlog_in_one_response_and_the_idle_miss_nothing(request, fixture):
    member = request.getfixturevalue(fixture)
    member.use_up(BEGUN_BYTES)
    reader = member.streams(unread.WATCH)
    reader.open(watch_request(b"k/", b"k0"))
    assert read_watch(reader).created
    assert [event.kv.value for event in read_watch(reader).events] == member.values

    for number in range(member.idle_count):
        assert read_watch(member.idle, number).created
        [event] = read_watch(member.idle, number).events
        assert (event.kv.key, event.kv.value) == (b"large/%d" % number, bytes(LARGE))


@pytest.mark.parametrize("limit", [0, 333])
def test_a_range_stream_is_complete(member, limit):
    member.use_up(WAITING_BYTES)
    reader = member.streams(unread.RANGE_STREAM)
    reader.open(rpc_pb2.RangeRequest(key=b"k/", range_end=b"k0", limit=limit))
    parts = [rpc_pb2.RangeStreamResponse.FromString(reader.read(0)).range_response]
    revision = member.client.put(key(300), "changed").header.revision
    while not parts[-1].HasField("header"):
        parts.append(rpc_pb2.RangeStreamResponse.FromString(reader.read(0)).range_response)
    assert [each.value for part in parts for each in part.kvs] == member.values[: limit or None]
    last = parts[-1]
    assert (last.header.revision, last.count, last.more) == (revision - 1, KEYS, bool(limit))


def test_etcdctl_gets_the_start_of_a_response_that_a_compaction_cuts_and_then_its_error(member):
    member.use_up(WAITING_BYTES)
    relay = member.relay()
    arguments = ["watch", "--prefix", "k/", f"--rev={FIRST}", "--write-out=json"]
    with EtcdctlStream([*arguments, f"--dial-timeout={WAIT_S}s"], [relay.endpoint]) as etcdctl:
        assert relay.stalled.wait(WAIT_S)
        member.compact()
        relay.resumed.set()
        first, second = etcdctl.read(2, WAIT_S)
    response = json.loads(first)
    values = [base64.b64decode(event["kv"]["value"]) for event in response["Events"]]
    assert 0 < len(values) < KEYS
    assert values == member.values[: len(values)]
    assert response["Header"]["revision"] == FIRST + len(values) - 1
    assert "required revision has been compacted" in second


def test_a_stream_that_a_compaction_overtakes_within_a_revision_fails(member):
    member.use_up(BEGUN_BYTES)
    member.compact()
    last = member.idle_count - 1
    assert read_watch(member.idle, last).created
    with pytest.raises(unread.StreamEnded, match=f"UNAVAILABLE: {OVERTAKEN.message}"):
        member.idle.read(last)


def test_etcdctl_then_resumes_and_reports_the_compaction(member):
    member.use_up(BEGUN_BYTES)
    revision = member.client.put("victim", bytes(LARGE + LARGE // 2)).header.revision
    relay = member.relay()
    arguments = ["watch", "victim", f"--rev={revision}", f"--dial-timeout={WAIT_S}s"]
    with EtcdctlStream(arguments, [relay.endpoint]) as etcdctl:
        assert relay.stalled.wait(WAIT_S)
        member.compact()
        relay.resumed.set()
        [line] = etcdctl.read(1, WAIT_S)
    assert "required revision has been compacted" in line


def test_a_gateway_watch_is_served_at_the_cost_of_those_that_nobody_reads(member, monkeypatch):
    monkeypatch.setattr("tests.harness.http_client.TIMEOUT_SECONDS", WAIT_S)
    member.use_up(WAITING_BYTES)
    count = count_that_fit(COPIES * sum(map(len, member.values)))
    idle = [member.gateway_watch() for _ in range(count)]
    member.wait_for_events(member.idle_count + 400 + count * KEYS)
    events = member.gateway_watch().result()["events"]
    assert [base64.b64decode(event["kv"]["value"]) for event in events] == member.values
    with pytest.raises((ConnectionError, http.client.IncompleteRead, AssertionError)):
        idle[0].next()


def test_gateway_watches_count_as_unread_even_while_the_budget_for_events_has_room(
    member, monkeypatch
):
    monkeypatch.setattr("tests.harness.http_client.TIMEOUT_SECONDS", WAIT_S)
    size = sum(map(len, member.values))
    count = count_that_fit(COPIES * size)
    assert count * size < WAITING_BYTES
    idle = [member.gateway_watch() for _ in range(count)]
    member.wait_for_events(count * KEYS)
    assert len(member.gateway_watch().result()["events"]) == KEYS
    with pytest.raises((ConnectionError, http.client.IncompleteRead, AssertionError)):
        list(map(LineStream.next, idle))


EVERYTHING = rpc_pb2.RangeRequest(key=b"k/", range_end=b"k0")


@contextlib.contextmanager
def unread_ranges(member):
    with contextlib.closing(unread.FrozenStreams(member.endpoint, unread.RANGE)) as frozen:
        size = member.read_range(EVERYTHING).ByteSize()
        for number in range(count_that_fit(size)):
            frozen.open(EVERYTHING)
            member.wait_for(number + 2, "grpc_server_handled_total", grpc_method="Range")
        yield frozen


def test_a_large_range_is_served_at_the_cost_of_those_that_nobody_reads(member):
    with unread_ranges(member) as frozen:
        assert len(member.read_range(EVERYTHING).kvs) == KEYS
        assert frozen.is_reset(0)


@pytest.mark.parametrize("limit", [5, KEYS // 2])
def test_a_smaller_range_is_served_beside_those_that_nobody_reads(member, limit):
    with unread_ranges(member) as frozen:
        request = rpc_pb2.RangeRequest(key=b"k/", range_end=b"k0", limit=limit)
        assert len(member.read_range(request).kvs) == limit
        assert not frozen.is_reset(0)
