"""Each option that we pass to grpcio has an effect, since grpcio ignores unknown ones in silence.

A test observes a channel with the client's options, and one without the option in question.
`tests/package` also runs this module with the oldest grpcio that we allow.
"""

import contextlib
import json
import re
import socket
from pathlib import Path

import grpc
import pytest
from grpc._cython import cygrpc

import kvstore
from kvstore.api.metadata import OBSERVER
from kvstore.client.channels import dial
from kvstore.client.history import REPLAY_OPTIONS
from kvstore.client.settings import WINDOW_BYTES, Settings
from kvstore.cluster.processes.launch import wait_until
from tests.client.wire import Wire

WAIT_S = 60
OBSERVED = set()


def observes(*names):
    OBSERVED.update(f"grpc.{name}" for name in names)
    return pytest.mark.medium


def test_every_option_in_the_source_has_a_test_here():
    source = "".join(path.read_text() for path in Path(kvstore.__file__).parent.rglob("*.py"))
    assert set(re.findall(r'"(grpc\.[a-z][a-z0-9_.]+)"', source)) == OBSERVED


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def serve(stack):
    return lambda *address, **how: stack.enter_context(Wire(*address, **how))


@pytest.fixture
def connect(stack):
    """Opens a channel with the client's options, and returns an RPC on it."""

    def connect(target, *options, without="", dial_timeout_s=WAIT_S):
        merged = dict(
            Settings("", dial_timeout_s=dial_timeout_s, options=options).channel_options()
        )
        if without:
            del merged[f"grpc.{without}"]
        channel = stack.enter_context(dial(grpc, target, None, tuple(merged.items())))
        return channel.unary_unary("/Service/Method")

    return connect


def eventually(condition):
    return wait_until(condition, WAIT_S, "the condition holds")


def failure(rpc, request=b""):
    with pytest.raises(grpc.RpcError) as caught:
        rpc(request, timeout=WAIT_S)
    return caught.value


@observes("enable_retries")
def test_grpcio_repeats_no_call_even_if_a_service_config_says_so(serve, connect):
    policy = {"maxAttempts": 2, "retryableStatusCodes": ["UNAVAILABLE"], "backoffMultiplier": 1}
    policy |= {"initialBackoff": "0.01s", "maxBackoff": "0.01s"}
    config = json.dumps({"methodConfig": [{"name": [{}], "retryPolicy": policy}]})
    for without, calls in (("", 1), ("enable_retries", 2)):
        server = serve(does="fail")
        failure(connect(server.target, ("grpc.service_config", config), without=without))
        assert len(server.requests) == calls


@observes("enable_http_proxy")
def test_a_proxy_variable_is_ignored(serve, connect, monkeypatch):
    server, proxy = serve(), serve(does="hang up")
    monkeypatch.setenv("grpc_proxy", f"http://{proxy.target}")
    monkeypatch.setenv("no_grpc_proxy", "other.test")
    connect(server.target)(b"", timeout=WAIT_S)
    assert not proxy.connections
    failure(connect(server.target, without="enable_http_proxy"))
    assert proxy.connections


@observes("max_receive_message_length")
def test_a_response_may_exceed_four_mebibytes(serve, connect):
    server = serve(size=5 << 20)
    assert len(connect(server.target)(b"", timeout=WAIT_S)) == 5 << 20
    limited = connect(server.target, without="max_receive_message_length")
    assert "larger than max" in failure(limited).details()


@observes("max_send_message_length")
def test_a_request_is_limited_only_on_demand(serve, connect):
    server = serve()
    connect(server.target)(bytes(5 << 20), timeout=WAIT_S)
    limited = connect(server.target, ("grpc.max_send_message_length", 10))
    assert "larger than max" in failure(limited, bytes(11)).details()


@observes("use_local_subchannel_pool")
def test_channels_share_no_connection(serve, connect):
    for without, connections in (("", 2), ("use_local_subchannel_pool", 1)):
        server = serve()
        for _ in range(2):
            connect(server.target, without=without)(b"", timeout=WAIT_S)
        assert len(server.connections) == connections


@observes("initial_reconnect_backoff_ms", "max_reconnect_backoff_ms")
def test_the_pauses_between_attempts_to_connect_follow_the_options(serve, connect):
    ours, unbounded, late = (serve(does="hang up") for _ in range(3))
    hour = [(f"grpc.{name}_reconnect_backoff_ms", 3_600_000) for name in ("initial", "max")]
    rpcs = [connect(late.target, *hour), connect(ours.target)]
    rpcs.append(connect(unbounded.target, without="max_reconnect_backoff_ms"))
    calls = [rpc.future(b"", wait_for_ready=True) for rpc in rpcs]
    eventually(lambda: len(ours.connections) >= 18)  # grpcio's own pauses would add up to minutes
    assert len(late.connections) == 1 < len(unbounded.connections) < 18
    assert all(call.cancel() for call in calls)


@observes("min_reconnect_backoff_ms")
def test_the_dial_timeout_ends_an_attempt_to_connect(serve, connect):
    server = serve(does="nothing")
    rpc = connect(server.target, without="min_reconnect_backoff_ms")
    earlier = rpc.future(b"")
    for _ in range(2):
        error = failure(connect(server.target, dial_timeout_s=0.1))
        assert error.code() is grpc.StatusCode.UNAVAILABLE
    assert earlier.cancel()


@observes("keepalive_time_ms", "http2.max_pings_without_data")
def test_pings_go_on_while_a_call_is_idle(serve, connect):
    options = (("grpc.keepalive_time_ms", 100), ("grpc.http2.bdp_probe", 0))
    names = ("keepalive_time_ms", "http2.max_pings_without_data", "")
    never, few, ours = servers = [serve(does="hold calls") for _ in names]
    calls = [
        connect(server.target, *options, without=name).future(b"")
        for server, name in zip(servers, names, strict=True)
    ]
    eventually(lambda: ours.pings >= 5)
    assert never.pings == 0 < few.pings <= 3
    assert all(call.cancel() for call in calls)


@observes("keepalive_timeout_ms", "http2.ping_timeout_ms")
def test_the_keepalive_timeout_ends_a_call_to_a_frozen_server(serve, connect):
    server = serve(does="freeze")
    options = (("grpc.keepalive_time_ms", 100), ("grpc.keepalive_timeout_ms", 200))
    earlier = connect(server.target, *options, without="http2.ping_timeout_ms").future(b"")
    for _ in range(2):
        assert re.search("ping|keepalive", failure(connect(server.target, *options)).details())
    assert earlier.cancel()


@observes("http2.bdp_probe", "http2.lookahead_bytes")
def test_a_replay_has_a_fixed_window(serve, connect):
    def served(without=""):
        server = serve(size=3 << 20)
        connect(server.target, *REPLAY_OPTIONS, without=without)(b"", timeout=WAIT_S)
        return server

    ours, probing = served(), served("http2.bdp_probe")
    eventually(lambda: probing.pings > 0)
    assert (ours.pings, ours.windows) == (0, {1 << 20})
    assert 1 << 20 not in served("http2.lookahead_bytes").windows


@observes("http2.bdp_probe", "http2.lookahead_bytes")
def test_a_response_has_a_wide_window_and_no_ping_with_a_short_timeout(serve, connect):
    server = serve(size=3 << 20)
    connect(server.target)(b"", timeout=WAIT_S)
    assert (server.pings, server.windows) == (0, {WINDOW_BYTES})


def test_a_bandwidth_probe_that_the_program_turns_on_gets_time_to_pass_queued_data():
    probing = Settings("", options=(("grpc.http2.bdp_probe", 1),))
    assert dict(probing.channel_options())["grpc.http2.ping_timeout_ms"] == 60_000


@observes("service_config")
def test_new_channels_spread_over_the_addresses_of_a_name(serve, connect):
    def second_is_used(without):
        first, second = serve(), serve()
        patient = ("grpc.happy_eyeballs_connection_attempt_delay_ms", 2000)
        for _ in range(30):
            rpc = connect(f"ipv4:{first.target},{second.target}", patient, without=without)
            rpc(b"", timeout=WAIT_S)
        return len(second.requests) > 1

    assert second_is_used("")
    assert not second_is_used("service_config")


@observes("enable_channelz")
def test_grpcio_keeps_no_statistics(serve, connect):
    def listed(without):
        server = serve()
        connect(target := f"ipv4:{server.target}", without=without)(b"", timeout=WAIT_S)
        start = 0
        while page := json.loads(cygrpc.channelz_get_top_channels(start)).get("channel"):
            if any(each["data"]["target"] == target for each in page):
                return True
            start = int(page[-1]["ref"]["channelId"]) + 1
        return False

    assert (listed(""), listed("enable_channelz")) == (False, True)


@observes("primary_user_agent")
def test_the_dashboards_name_begins_the_user_agent(serve, connect):
    server = serve()
    connect(server.target, ("grpc.primary_user_agent", OBSERVER))(b"", timeout=WAIT_S)
    connect(server.target)(b"", timeout=WAIT_S)
    agents = [request[b"user-agent"] for request in server.requests]
    assert [agent.startswith(OBSERVER.encode()) for agent in agents] == [True, False]


@observes("default_authority")
def test_a_socket_is_called_localhost(serve, connect, short_path):
    server = serve(str(short_path / "socket"), socket.AF_UNIX)
    connect(server.target)(b"", timeout=WAIT_S)
    with grpc.insecure_channel(server.target) as plain:
        plain.unary_unary("/Service/Method")(b"", timeout=WAIT_S)
    ours, default = (request[b":authority"] for request in server.requests)
    assert ours == b"localhost"
    assert default != ours
