"""A proxy in the environment keeps no program from our clusters, and still serves other hosts."""

import asyncio
import os
import shutil
import subprocess
import urllib.request
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import free_ports
from kvstore.cluster.processes.no_proxy import PROXIES, exemptions
from kvstore.testing import Cluster
from tests.cli.local_process import local
from tests.harness.chaos import chaos_here
from tests.harness.etcd_programs import etcd_binary

NAMES = [*PROXIES, *map(str.upper, PROXIES)]
LISTS = ("no_proxy", "NO_PROXY", "no_grpc_proxy")
ENTRIES = st.sampled_from(["*", "a.test", " .b.test", "localhost", "127.0.0.10", "127.0.0.1:1"])
OWN_LISTS = st.dictionaries(
    st.sampled_from(LISTS), st.lists(ENTRIES, min_size=1, max_size=3).map(",".join)
)
CURL = """curl -fsS "http://$ETCDCTL_ENDPOINTS/v3/kv/put" -d '{"key": "YQ=="}'"""
needs_curl = pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")


def dialled_directly(environment):
    with mock.patch.dict(os.environ, environment, clear=True):
        hosts = ("127.0.0.1:2379", "localhost:2379", "a.test", "www.b.test", "c.test")
        return set(filter(urllib.request.proxy_bypass_environment, hosts))


@given(st.sampled_from(NAMES), OWN_LISTS, st.booleans())
def test_a_child_dials_this_machine_directly_and_other_hosts_as_before(name, lists, under_test):
    before = lists | {name: "http://proxy.test"}
    with mock.patch.dict(os.environ, before, clear=True):
        after = child_environment(under_test=under_test)
    ours = {"127.0.0.1:2379", "localhost:2379"}
    assert dialled_directly(after) == dialled_directly(before) | ours
    assert "127.0.0.1" in after.get("no_grpc_proxy", after["no_proxy"]).split(",")
    assert all(after[name].startswith(value) for name, value in before.items())
    assert exemptions(after) == {}


@given(OWN_LISTS)
def test_without_a_proxy_no_variable_changes(lists):
    assert exemptions(lists | {"http_proxy": ""}) == {}


@pytest.fixture
def dead_proxy(monkeypatch):
    for name in LISTS:
        monkeypatch.delenv(name, raising=False)
    [port] = free_ports(1)
    for name in NAMES:
        monkeypatch.setenv(name, f"http://127.0.0.1:{port}")


@needs_curl
@pytest.mark.medium
@pytest.mark.parametrize(
    "lists",
    [{}, {"no_proxy": "*"}, {"NO_PROXY": "a.test", "no_grpc_proxy": ""}, {"no_grpc_proxy": "*"}],
    ids=str,
)
def test_other_clients_reach_a_running_cluster(dead_proxy, tmp_path, lists):
    import aetcd
    import etcd3gw

    async def put(host, port):
        async with aetcd.Client(host, port, timeout=60) as client:
            await client.put(b"aetcd", b"")

    with mock.patch.dict(os.environ, lists), Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        [endpoint] = cluster.endpoints
        host, port = endpoint.split(":")
        asyncio.run(put(host, int(port)))
        gateway = etcd3gw.client("localhost", port, timeout=60)
        with gateway.session:
            gateway.put("etcd3gw", "")
        environment = child_environment({"ETCDCTL_ENDPOINTS": endpoint})
        etcdctl = [etcd_binary("etcdctl"), "--command-timeout=60s", "put", "etcdctl", "1"]
        for command in (["sh", "-c", CURL], etcdctl):
            subprocess.run(command, env=environment, check=True)
        assert cluster.client().get("", prefix=True).count == 4


@pytest.mark.medium
def test_the_last_cluster_to_close_restores_the_variables(dead_proxy, monkeypatch, tmp_path):
    monkeypatch.setenv("NO_PROXY", "a.test")
    monkeypatch.setenv("no_grpc_proxy", "a.test")
    with Cluster(1, tmp_path / "1") as first, Cluster(1, tmp_path / "2") as second:
        first.start(wait=False)
        second.start(wait=False)
        first.close()
        assert os.environ["no_proxy"] == "a.test,127.0.0.1,localhost"
        os.environ.update(no_grpc_proxy="changed.test")
    assert list(map(os.environ.get, LISTS)) == [None, "a.test", "changed.test"]


SUITE = """
import os, urllib.request, pytest

def reach(cluster):
    urllib.request.build_opener().open(cluster.client_urls[0] + "/version").close()

def test_first(shared_etcd, monkeypatch):
    reach(shared_etcd)
    monkeypatch.setenv("no_proxy", "a.test")

@pytest.mark.etcd(environment=False)
def test_without_etcdctls_variables(shared_etcd):
    reach(shared_etcd)

def test_afterwards():
    assert not {"no_proxy", "NO_PROXY"} & os.environ.keys()
"""


@pytest.mark.medium
def test_a_fixture_is_exempt_only_during_its_test(dead_proxy, pytester):
    pytester.makepyfile(SUITE)
    pytester.runpytest_inprocess("-p", "no:cacheprovider").assert_outcomes(passed=3)


@needs_curl
@pytest.mark.medium
def test_the_exports_of_kvstore_local_lead_curl_to_it(dead_proxy, tmp_path):
    with local(tmp_path, "--size=1", "--ephemeral", "--no-ui") as cluster:
        cluster.read_until("Ctrl-C stops")
        exports = [line for line in cluster.printed.splitlines() if line.startswith("  export")]
        subprocess.run("\n".join([*exports, CURL]), shell=True, check=True)


@needs_curl
@pytest.mark.long
def test_the_program_and_the_check_of_chaos_reach_its_cluster(dead_proxy, tmp_path):
    options = ("--size=1", "--steps=delay@1", "--loop", f"--check={CURL}")
    code, output = chaos_here(tmp_path / "out", *options, "--", "sh", "-c", CURL)
    assert code == 0, output
