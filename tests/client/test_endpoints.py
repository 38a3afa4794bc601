"""Endpoints and settings as people type them."""

import tempfile

import pytest

from kvstore.cli import snapshot
from kvstore.cli.main import main
from kvstore.client import Client, InvalidSetting, Tls, Unreachable, parse_endpoints
from kvstore.client.settings import from_environment
from kvstore.testing import Cluster
from kvstore.testing.launch.processes import free_ports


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
        (":7", [("127.0.0.1:7", None)]),
        ("::1, [::1], http://[::1]:7", [("[::1]:2379", None), ("[::1]:7", False)]),
        ("[fe80::1%Eth0]:7", [("[fe80::1%Eth0]:7", None)]),
        ("UNIX:///My Files/s", [("unix:/My Files/s", None)]),
        ("unix://a:1, unixs:b", [("unix:a:1", None), ("unix:b", True)]),
        ("https://dns:a:7, https://unix:/s", [("dns:a:7", True), ("unix:/s", True)]),
        ("ipv4:127.0.0.1:7", [("ipv4:127.0.0.1:7", None)]),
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
        ("http://a:1/v3", "without a path"),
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


def test_variables():
    unset = from_environment({"ETCDCTL_ENDPOINTS": "", "ETCDCTL_DIAL_TIMEOUT": ""})
    assert (unset.endpoints, unset.dial_timeout_s) == ("127.0.0.1:2379", 2)
    assert from_environment({"ETCDCTL_COMMAND_TIMEOUT": "1m500ms"}).timeout_s == 60.5
    with pytest.raises(InvalidSetting, match="ETCDCTL_DIAL_TIMEOUT='5'"):
        from_environment({"ETCDCTL_DIAL_TIMEOUT": "5"})


def test_incomplete_tls_files_are_named(tmp_path):
    (file := tmp_path / "cert").write_text("")
    with pytest.raises(InvalidSetting, match="cert is not a PEM file"):
        Client(":1", tls=Tls(cacert=str(file)))
    file.write_text("-----BEGIN CERTIFICATE-----")
    with pytest.raises(InvalidSetting, match="cert and key"):
        Client(":1", tls=Tls(cert=str(file)))
