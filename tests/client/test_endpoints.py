"""Endpoints and settings as people type them."""

import math
import os
import tempfile
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cli import keys, snapshot
from kvstore.cli.actions import parser_of
from kvstore.cli.connection import explain, settings_of
from kvstore.cli.main import main
from kvstore.client import AsyncClient, Client, InvalidSetting, Tls, Unreachable, parse_endpoints
from kvstore.client.retries import MAX_IPV6_ROUNDS, Retries
from kvstore.client.settings import from_environment
from kvstore.cluster.processes.launch import free_ports
from kvstore.testing import Cluster


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("https://a:1, https://b:2", [("a:1", True), ("b:2", True)]),
        ("a:1,HTTPS://B:2/,http://c:3", [("a:1", True), ("b:2", True), ("c:3", False)]),
        (",a:1 b:2,\r\n a:1,", [("a:1", None), ("b:2", None)]),
        (["a:1,b:2", " "], [("a:1", None), ("b:2", None)]),
        ("etcd_1", [("etcd_1:2379", None)]),
        ("http://a/", [("a:2379", False)]),
        ("https://a", [("a:443", True)]),
        ("http://a:1/v3, https://[::1]/v3/kv/", [("a:1", False), ("[::1]:443", True)]),
        (":7", [("127.0.0.1:7", None)]),
        ("::1, [::1], http://[::1]:7", [("[::1]:2379", None), ("[::1]:7", False)]),
        ("[fe80::1%Eth0]:7", [("[fe80::1%Eth0]:7", None)]),
        ("UNIX:///My Files/s", [("unix:/My Files/s", None)]),
        ("unix://a:1, unixs:b", [("unix:a:1", None), ("unix:b", True)]),
        ("dns:7, ipv4", [("dns:7", None), ("ipv4:2379", None)]),
    ],
)
def test_endpoints_are_understood(text, expected):
    assert [(e.target, e.secure) for e in parse_endpoints(text)] == expected


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("a:1, htps://b:1", "unknown scheme 'htps'"),
        ("https:/a:1", "expected host:port"),
        ("https//a:1", "expected host:port"),
        ("https:a", "port 'a'"),
        ("https://", "expected host:port"),
        ("a:1/v3", "expected host:port"),
        ("https://me:1/secret@a:1", r"'https://\.\.\.@a:1': give the user"),
        ("ipv4:127.0.0.1:7", "'ipv4:127.0.0.1:7': expected host:port"),
        ("https://dns:a:7", "expected host:port"),
        ("https://unix:/s", "port ''"),
        ("a:65536", "port '65536'"),
        ("2379", "write :2379"),
        ("[a]:1", "IPv6"),
        ("unix://", "path is missing"),
        (" , ", "no endpoint"),
        ("https://me:secret@a:1", r"'https://\.\.\.@a:1': give the user"),
    ],
)
def test_a_malformed_endpoint_is_named(text, cause):
    with pytest.raises(InvalidSetting, match=cause):
        Client(text)


@pytest.mark.medium
def test_the_commands_use_the_same_parser(shared_etcd, capsys, tmp_path):
    endpoint, file = shared_etcd.endpoints[0], str(tmp_path / "backup")
    assert main(["put", "k", "v", f"--endpoints=:{free_ports(1)[0]}, {endpoint}/"], {}) == 0
    assert snapshot.main(["save", file, f"--endpoints= HTTP://{endpoint},"]) == 0
    assert main(["get", "k", f"--endpoints=htps://{endpoint}"], {}) == 128
    assert snapshot.main(["save", file, f"--endpoints=htps://{endpoint}"]) == 128
    assert capsys.readouterr().err.count("unknown scheme 'htps'") == 2


@pytest.mark.medium
def test_https_is_never_plain_text(shared_etcd, connect):
    endpoints = f"https://:{free_ports(1)[0]}, https://{shared_etcd.endpoints[0]}"
    with pytest.raises(Unreachable):
        connect(endpoints, dial_timeout_s=0.2).put("k")


@pytest.mark.medium
def test_a_unix_socket(tmp_path):
    with tempfile.TemporaryDirectory(dir="/tmp") as short, Cluster(1, tmp_path) as cluster:
        cluster.flags += (f"--listen-client-urls=http://{cluster.endpoints[0]},unix://{short}/s",)
        cluster.start()
        with Client(f"unix://{short}/s") as client:
            assert client.get("k").count == 0


@pytest.mark.parametrize("blank", ["", " ", ","])
def test_blank_endpoints_never_mean_the_default(blank, monkeypatch):
    with pytest.raises(InvalidSetting, match=r"is empty|no endpoint"):
        parse_endpoints(from_environment({"ETCDCTL_ENDPOINTS": blank}).endpoints)
    with pytest.raises(InvalidSetting, match="no endpoint"):
        Client(blank)
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", blank)
    with pytest.raises(InvalidSetting, match=r"is empty|no endpoint"):
        Client()


def test_variables():
    unset = from_environment({"ETCDCTL_DIAL_TIMEOUT": ""})
    assert (unset.endpoints, unset.dial_timeout_s) == ("127.0.0.1:2379", 2)
    assert from_environment({"ETCDCTL_COMMAND_TIMEOUT": "1m500ms"}).timeout_s == 60.5
    assert from_environment({"ETCDCTL_ENDPOINTS": '"a:1",b:2'}).endpoints == "a:1,b:2"
    with pytest.raises(InvalidSetting, match="ETCDCTL_DIAL_TIMEOUT: '5 s' is not a duration"):
        from_environment({"ETCDCTL_DIAL_TIMEOUT": "5 s"})


def test_a_malformed_keepalive_variable_is_named_and_ignored(caplog):
    assert from_environment({"ETCDCTL_KEEPALIVE_TIME": "soon"}) == from_environment({})
    assert "ETCDCTL_KEEPALIVE_TIME: 'soon' is not a duration" in caplog.text


def test_a_misspelt_demand_for_tls_is_refused_unless_tls_is_used_anyway(caplog):
    misspelt = {"ETCDCTL_INSECURE_TRANSPORT": "no"}
    for endpoints, tls in ((":1", None), ("http://:1", Tls()), ("https://:1,unix://s", None)):
        with pytest.raises(InvalidSetting, match="TRANSPORT: 'no' is neither true nor false"):
            from_environment(misspelt | {"ETCDCTL_ENDPOINTS": endpoints}, tls)
    with mock.patch.dict(os.environ, misspelt, clear=True):
        assert AsyncClient(tls=Tls())._connection.settings.tls == Tls()
    assert "neither true nor false" in caplog.text


@pytest.mark.parametrize(("password", "login"), [("", ("a", "b:c")), ("pw", ("a:b:c", "pw"))])
def test_a_user_is_split_only_without_a_password(password, login):
    settings = from_environment({"ETCDCTL_USER": "a:b:c", "ETCDCTL_PASSWORD": password})
    assert (settings.user, settings.password) == login


def test_a_variable_can_demand_tls():
    demand = {"ETCDCTL_INSECURE_TRANSPORT": "false"}
    assert from_environment(demand).tls == Tls()
    with pytest.raises(InvalidSetting, match=r"demands TLS, but http://127\.0\.0\.1:1 has none"):
        from_environment(demand | {"ETCDCTL_ENDPOINTS": "http://:1"})


def read_by_client(variables):
    with mock.patch.dict(os.environ, variables, clear=True):
        return AsyncClient()._connection.settings


def read_by_command(variables, *flags):
    return settings_of(parser_of("get", keys.ACTIONS, variables).read(flags))


READERS = pytest.mark.parametrize("read", [read_by_client, read_by_command])


@READERS
@given(
    schemes=st.lists(st.sampled_from(["", "http://", "https://"]), min_size=1, max_size=2),
    meant_for_tls=st.sampled_from(
        [None, "CACERT=", "CERT=", "KEY=", "CA_CERT=ca", "CA_FILE=ca", "INSECURE_TRANSPOR=false"]
    ),
    has_user=st.booleans(),
)
def test_settings_are_refused_exactly_if_a_password_would_miss_the_tls_that_was_wanted(
    read, schemes, meant_for_tls, has_user
):
    endpoints = ",".join(f"{scheme}host{n}:1" for n, scheme in enumerate(schemes))
    variables = {"ETCDCTL_ENDPOINTS": endpoints, "ETCDCTL_USER": "me:secret" if has_user else ""}
    if meant_for_tls:
        variables |= [f"ETCDCTL_{meant_for_tls}".split("=")]
    has_plain_text = "http://" in schemes or "https://" not in schemes
    if has_user and has_plain_text and (meant_for_tls or "https://" in schemes):
        with pytest.raises(InvalidSetting, match=r"the password would go to host.:1 in plain text"):
            read(variables)
    else:
        assert read(variables).endpoints == endpoints


def test_the_argument_tls_protects_a_password_too():
    with pytest.raises(InvalidSetting, match="plain text, despite the settings for TLS"):
        Client("http://:1", tls=Tls(), user="me", password="secret")
    with mock.patch.dict(os.environ, {"ETCDCTL_CACERT": ""}, clear=True):
        with pytest.raises(InvalidSetting, match="ETCDCTL_CACERT is empty"):
            Client(user="me", password="secret")
        os.environ["ETCDCTL_USER"] = "me:secret"
        assert AsyncClient(tls=Tls())._connection.settings.tls == Tls()
    assert AsyncClient("http://:1", tls=Tls())._connection.settings.user == ""


@READERS
@pytest.mark.parametrize("name", ["ENDPOINT", "ENPOINTS", "PEERS", "DISCOVERY_SRV"])
def test_the_default_endpoint_does_not_stand_in_for_the_cluster_of_a_variable(read, name):
    with pytest.raises(InvalidSetting, match=f"ETCDCTL_{name} is not read|SRV is not supported"):
        read({f"ETCDCTL_{name}": "elsewhere"})


@READERS
def test_a_stray_variable_is_harmless_if_it_is_empty_or_the_cluster_is_named(read):
    stray = {"ETCDCTL_ENDPOINT": "elsewhere"}
    assert read(stray | {"ETCDCTL_ENDPOINTS": "127.0.0.1:2379"}).endpoints == "127.0.0.1:2379"
    assert read_by_command(stray, "--endpoints=127.0.0.1:2379").endpoints == "127.0.0.1:2379"
    others = ("BIN", "VERSION", "PATH", "HOME", "OPTS", "ARGS", "URL", "API", "CMD")
    harmless = {f"ETCDCTL_{name}": "3" for name in others} | {"ETCDCTL_ENDPOINT": ""}
    assert read(harmless | {"ETCDCTL_USER": "me:secret"}).endpoints == "127.0.0.1:2379"


def test_the_keepalive_variables_are_defaults_for_the_options():
    variables = {"ETCDCTL_KEEPALIVE_TIME": "11s", "ETCDCTL_KEEPALIVE_TIMEOUT": "3s"}
    with mock.patch.dict(os.environ, variables, clear=True):
        client = AsyncClient(options=[("grpc.keepalive_time_ms", 7)])
    options = dict(client._connection.settings.channel_options())
    assert (options["grpc.keepalive_time_ms"], options["grpc.http2.ping_timeout_ms"]) == (7, 3000)


def test_an_ignored_variable_is_named_without_its_value(caplog):
    from_environment({"ETCDCTL_AUTH_JWT_TOKEN": "secret", "ETCDCTL_MAX_RECV_BYTES": "0"})
    (message,) = caplog.messages
    assert message.startswith("ETCDCTL_AUTH_JWT_TOKEN is ignored") and "secret" not in message


@pytest.mark.parametrize(("target", "named"), [("store.test:1", True), ("127.0.0.1:1", False)])
def test_an_ignored_proxy_is_named_where_etcdctl_would_use_it(target, named, monkeypatch):
    monkeypatch.setenv("HTTPS_PROXY", "http://127.0.0.1:1")
    with pytest.raises(Unreachable) as caught:
        Retries(0, 0, 0, [target]).failed(Unreachable("no route"), 0, reached=False)
    assert ("ignores HTTPS_PROXY" in str(caught.value)) == named
    assert ("ignores HTTPS_PROXY" in explain(caught.value, target)) == named


@pytest.mark.parametrize(("target", "rounds"), [("a:1", MAX_IPV6_ROUNDS), ("[::1]:1", 1)])
def test_only_a_name_is_tried_again_for_what_its_ipv6_address_hides(target, rounds):
    retries = Retries(0, math.inf, 0, [target])
    refused = Unreachable("UNKNOWN: ipv6:%5B::1%5D:1: Connection refused")
    for _ in range(rounds - 1):
        retries.failed(refused, 0, reached=False)
    with pytest.raises(Unreachable):
        retries.failed(refused, 0, reached=False)


def test_incomplete_tls_files_are_named(tmp_path):
    (file := tmp_path / "cert").write_text("")
    with pytest.raises(InvalidSetting, match="cert is not a PEM file"):
        Client(":1", tls=Tls(cacert=str(file)))
    file.write_text("-----BEGIN CERTIFICATE-----")
    with pytest.raises(InvalidSetting, match="cert and key"):
        Client(":1", tls=Tls(cert=str(file)))
