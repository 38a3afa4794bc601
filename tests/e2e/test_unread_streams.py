"""Clients that do not read have used up a member's budget. Everybody is still served correctly."""

import base64
import contextlib
import os

import pytest

from kvstore.api.errors import COMPACTED
from kvstore.client import Client
from kvstore.client.credentials import TlsFiles
from kvstore.cluster.processes.launch import free_ports, wait_until
from kvstore.pb import rpc_pb2
from kvstore.server.client_port.unread import LIMIT_BYTES as UNREAD_LIMIT_BYTES
from kvstore.server.watch.budget import LIMIT_BYTES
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


def first_events(streams, number=0):
    assert read_watch(streams, number).created
    return read_watch(streams, number).events or read_watch(streams, number).events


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
        self.idle = self.streams(unread.WATCH, connections=2)
        self.idle_count = 0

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

    def metric(self, name, **labels):
        return scrape(self._metrics_endpoint).sum(name, **labels)

    def wait_for(self, count, name, **labels):
        wait_until(lambda: self.metric(name, **labels) >= count, WAIT_S, f"{count} of {name}")

    def wait_for_events(self, count):
        self.wait_for(count, "etcd_debugging_mvcc_events_total")

    def use_up(self):
        """Open unread watches that each read a large event, until all earlier streams have shed."""
        revision = self.client.put("large", bytes(LARGE)).header.revision
        sent = self.metric("etcd_debugging_mvcc_events_total")
        for _ in range(LIMIT_BYTES // LARGE + 3):
            self.idle.open(watch_request(b"large", b"", revision))
            self.idle_count += 1
            sent += 1
            self.wait_for_events(sent)
        assert self.metric("kvstore_watch_unsent_bytes") <= LIMIT_BYTES
        assert self.metric("kvstore_watch_streams_shed_total") > 0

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
    member.use_up()
    reader = member.streams(unread.WATCH)
    reader.open(watch_request(b"k/", b"k0"))
    assert [event.kv.value for event in first_events(reader)] == member.values

    for number in range(member.idle_count):
        [event] = first_events(member.idle, number)
        assert (event.kv.key, event.kv.value) == (b"large", bytes(LARGE))


@pytest.mark.parametrize("limit", [0, 333])
def test_a_range_stream_is_complete(member, limit):
    member.use_up()
    reader = member.streams(unread.RANGE_STREAM)
    reader.open(rpc_pb2.RangeRequest(key=b"k/", range_end=b"k0", limit=limit))
    parts = [rpc_pb2.RangeStreamResponse.FromString(reader.read(0)).range_response]
    revision = member.client.put(key(300), "changed").header.revision
    while not parts[-1].HasField("header"):
        parts.append(rpc_pb2.RangeStreamResponse.FromString(reader.read(0)).range_response)
    assert [each.value for part in parts for each in part.kvs] == member.values[: limit or None]
    last = parts[-1]
    assert (last.header.revision, last.count, last.more) == (revision - 1, KEYS, bool(limit))


def test_a_stream_that_a_compaction_overtakes_fails_after_its_watch_knows_where_to_resume(member):
    member.use_up()
    stopped = member.streams(unread.WATCH)
    stopped.open(watch_request(b"k/", b"k0"))
    member.wait_for_events(member.idle_count + KEYS)
    member.use_up()
    member.compact()
    assert read_watch(stopped).created
    assert read_watch(stopped).header.revision == FIRST - 1
    with pytest.raises(unread.StreamEnded, match=f"OUT_OF_RANGE: {COMPACTED.message}"):
        stopped.read(0)


def test_etcdctl_then_reports_the_compaction(member):
    member.use_up()
    relay = member.relay()
    arguments = ["watch", "--prefix", "k/", f"--rev={FIRST}", f"--dial-timeout={WAIT_S}s"]
    # After 16 s of the stall, etcdctl's keepalive would close the only connection that is relayed.
    arguments.append("--keepalive-time=1h")
    with EtcdctlStream(arguments, [relay.endpoint]) as etcdctl:
        assert relay.stalled.wait(WAIT_S)
        member.use_up()
        member.compact()
        relay.resumed.set()
        lines = etcdctl.read(1, WAIT_S)
        if lines[0].startswith("progress notify"):
            lines += etcdctl.read(1, WAIT_S)
    assert "required revision has been compacted" in lines[-1]


def test_gateway_watches_of_the_same_keys_share_their_memory(member, monkeypatch):
    monkeypatch.setattr("tests.harness.http_client.TIMEOUT_SECONDS", WAIT_S)
    idle = [member.gateway_watch() for _ in range(20)]
    member.wait_for_events(len(idle) * KEYS)
    for lines in (member.gateway_watch(), idle[0]):
        events = lines.result()["events"]
        assert [base64.b64decode(event["kv"]["value"]) for event in events] == member.values
    assert 0 < member.metric("kvstore_unread_response_bytes") < 2 * sum(map(len, member.values))


def test_a_range_is_served_beside_those_that_nobody_reads_and_the_oldest_are_ended(member):
    everything = rpc_pb2.RangeRequest(key=b"k/", range_end=b"k0")
    with contextlib.closing(unread.FrozenStreams(member.endpoint, unread.RANGE)) as frozen:
        count = UNREAD_LIMIT_BYTES // member.read_range(everything).ByteSize() + 20
        for number in range(count):
            frozen.open(everything)
            member.wait_for(number + 2, "grpc_server_handled_total", grpc_method="Range")
        assert len(member.read_range(everything).kvs) == KEYS
        member.wait_for(20, "kvstore_unread_responses_ended_total")
        assert sum(map(frozen.is_reset, range(count))) < 25
