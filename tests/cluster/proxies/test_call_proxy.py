"""Without a fault, clients cannot tell the proxy for calls from the member behind it."""

import json
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import grpc
import pytest
import wsproto
from wsproto import events

from kvstore.client import ClientError, Rpcs, Tls, open_channel
from kvstore.cluster.proxies.rpcs.activity import Activity
from kvstore.cluster.recording.recorder import Recorder
from kvstore.pb import rpc_pb2
from kvstore.testing import CLIENTS, Cluster, User, wait_until
from kvstore.tls.certificates import CLIENT_USAGE

DEADLINE_S = 30.0
pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("no_task_errors")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, program):
    options = {"links": False, "call_faults": True, "client_links": True}
    with Cluster(1, tmp_path_factory.mktemp("proxy"), program=program, **options) as made:
        made.start()
        yield made


def connect(cluster):
    host, port = cluster.endpoints[0].split(":")
    return socket.create_connection((host, int(port)), DEADLINE_S)


@pytest.mark.long
def test_many_large_calls_share_a_connection(cluster):
    client = cluster.client(timeout_s=DEADLINE_S)

    def round_trip(number):
        key, value = b"large/%d" % number, bytes([number]) * (number * 10_007)
        client.put(key, value)
        return client.value(key) == value

    with ThreadPoolExecutor(20) as threads:
        assert all(threads.map(round_trip, range(1, 60)))
    snapshot = b"".join(part.blob for part in client.snapshot())
    assert len(snapshot) > 17_000_000


def test_an_unread_stream_blocks_no_other_call(cluster):
    with open_channel(cluster.endpoints[0], None) as channel:
        rpcs = Rpcs(channel)
        create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"unread"))
        stream = rpcs["Watch/Watch"](iter([create]), timeout=DEADLINE_S)
        assert next(stream).created
        for _ in range(20):
            rpcs["KV/Put"](rpc_pb2.PutRequest(key=b"unread", value=bytes(1_000_000)), DEADLINE_S)
        count = 0
        while count < 20:
            count += len(next(stream).events)


def test_calls_are_recorded_under_the_callers_name(cluster):
    cluster.calls.follow(Recorder(time.monotonic_ns), Activity())
    client = cluster.client(endpoints=cluster.calls.endpoints("copy 2"), timeout_s=DEADLINE_S)
    with pytest.raises(ClientError):
        client.put("recorded", "1", lease=1)
    calls = cluster.calls.recorded(Recorder.calls)["copy 2"]
    [call] = [each for each in calls if each.method == "Put"]
    assert (call.member, call.key, call.code) == ("m0", b"recorded", "NOT_FOUND")


def test_a_frozen_member_answers_no_ping_and_greets_no_client(cluster):
    options = [("grpc.keepalive_time_ms", 1000), ("grpc.http2.ping_timeout_ms", 500)]
    options += [("grpc.keepalive_timeout_ms", 500), ("grpc.use_local_subchannel_pool", 1)]
    with grpc.insecure_channel(cluster.endpoints[0], options) as channel:
        create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"a"))
        stream = Rpcs(channel)["Watch/Watch"](iter([create]), timeout=DEADLINE_S)
        assert next(stream).created
        with cluster.paused(0):
            assert stream.code() is grpc.StatusCode.UNAVAILABLE
            with (
                grpc.insecure_channel(cluster.endpoints[0], options) as new,
                pytest.raises(grpc.FutureTimeoutError),
            ):
                grpc.channel_ready_future(new).result(0.5)


def test_a_dead_member_refuses_connections_unless_it_is_cut_off(cluster):
    with connect(cluster) as idle:
        idle.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert idle.recv(1024).startswith(b"HTTP/1.1 200")
        with cluster.kill(0):
            while idle.recv(1024):
                pass

            def refused():
                try:
                    connect(cluster).close()
                except ConnectionRefusedError:
                    return True
                return False

            wait_until(refused, DEADLINE_S, "the proxy refuses")
            cluster.links.change([(0, CLIENTS)], lambda link: setattr(link, "cut", True))
            wait_until(lambda: not refused(), DEADLINE_S, "the refusal does not cross the cut")
            cluster.links.heal()
    connect(cluster).close()


def test_pipelined_and_old_requests_are_served(cluster):
    with connect(cluster) as sock, sock.makefile("rb") as file:
        sock.sendall(
            b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\nGET /health HTTP/1.0\r\n\r\n"
        )
        answers = file.read()
    assert b"etcdserver" in answers
    assert b'"health":"true"' in answers


def test_a_websocket_passes(cluster):
    peer = wsproto.WSConnection(wsproto.ConnectionType.CLIENT)

    def next_event():
        while (event := next(peer.events(), None)) is None:
            peer.receive_data(sock.recv(65536))
        return event

    with connect(cluster) as sock:
        sock.sendall(peer.send(events.Request("localhost", "/v3/watch")))
        assert isinstance(next_event(), events.AcceptConnection)
        sock.sendall(peer.send(events.TextMessage('{"create_request": {"key": "YQ=="}}')))
        assert json.loads(next_event().data)["result"]["created"]


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
@pytest.mark.parametrize("tls", [False, True])
def test_curl_sees_a_fault_in_every_version_of_http(tmp_path, program, version, tls):
    with Cluster(1, tmp_path, program=program, links=False, call_faults=True, tls=tls) as cluster:
        cluster.start()
        command = ["curl", "-sS", version, "-H", "Expect: 100-continue", "-d", '{"key": "YQ=="}']
        command += ["--cacert", cluster.tls.cacert] if tls else []
        command.append(f"{cluster.client_urls[0]}/v3/kv/put")
        cluster.lose_answer(count=1)
        lost, passed = (
            json.loads(subprocess.check_output(command, timeout=DEADLINE_S)) for _ in range(2)
        )
    assert (lost["code"], passed["header"]["revision"]) == (14, "3")


def test_a_certificate_keeps_its_user_and_a_stranger_is_refused(tmp_path, program):
    users = {"app": User("pw", read="app/", write="app/")}
    options = {"links": False, "call_faults": True, "tls": "mutual", "users": users}
    with Cluster(1, tmp_path, program=program, **options) as cluster:
        cluster.start()

        def put(name, key):
            files = ()
            if name is not None:
                files = (tmp_path / f"{name}.pem", tmp_path / f"{name}.key")
                authority = cluster.layout.certificates.authority
                authority.issue(name, (), CLIENT_USAGE, datetime.now(UTC), 1).write(*files)
            tls = Tls(cluster.tls.cacert, *map(str, files))
            with open_channel(cluster.endpoints[0], tls) as channel:
                request = rpc_pb2.PutRequest(key=key)
                return Rpcs(channel)["KV/Put"].future(request, DEADLINE_S).code().name

        assert put("app", b"app/1") == "OK"
        assert put("app", b"other") == "PERMISSION_DENIED"
        assert put("", b"app/1") in ("INVALID_ARGUMENT", "PERMISSION_DENIED")
        assert put(None, b"app/1") == "UNAVAILABLE"
