"""Members that clients ask for more than they can do, and how etcd's port compares with ours."""

import multiprocessing
import re
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvstore.cluster.processes.launch import PROGRAM, wait_until
from tests.bench.floods import run_flood, write_keys
from tests.harness.cluster import Cluster, reference_under_test
from tests.harness.etcd_programs import etcd_binary
from tests.server.http2.rules import RANGE_PATH, broken

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(reference_under_test(), reason="it compares both servers itself"),
]

WRITES = 30
"""Beside the flood. They take many times the election time-out."""
PATIENCE_S = 30.0


def ranges_begun(cluster: Cluster, member: int) -> float:
    with urlopen(f"http://{cluster.endpoints[member]}/metrics", timeout=PATIENCE_S) as page:
        return float(re.findall(rb'grpc_server_started_total.*"Range".* (\S+)', page.read())[0])


@pytest.mark.parametrize("name", ["requests on 100 connections", "ranges that sort 900 keys"])
def test_a_flooded_leader_stays_in_office_and_writes_go_on(tmp_path: Path, name: str) -> None:
    """Its heartbeats leave in time, whatever clients send."""
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        write_keys(cluster)
        leader = cluster.leader()
        before = cluster.client(leader).status().raftTerm
        flood = multiprocessing.get_context("spawn").Process(
            target=run_flood,
            args=(cluster.endpoints[leader], name),
            daemon=True,
        )
        flood.start()
        try:
            client = cluster.client(leader)
            wait_until(lambda: ranges_begun(cluster, leader) > 1000, PATIENCE_S, "the flood")
            for number in range(WRITES):
                client.put(b"beside", b"%d" % number, timeout=PATIENCE_S)
        finally:
            flood.kill()
            flood.join()
        assert cluster.client(leader).status().raftTerm == before
        cluster.wait_equal_hashes()


def test_etcd_breaks_more_rules_of_http2(tmp_path: Path) -> None:
    found = {}
    for name, program in (("kvstore", PROGRAM), ("etcd", (etcd_binary("etcd"),))):
        with Cluster(1, tmp_path / name, program=program) as cluster:
            cluster.start()
            host, port = cluster.endpoints[0].rsplit(":", 1)
            found[name] = broken((host, int(port)), RANGE_PATH)
    assert found["kvstore"] == []
    assert len(found["etcd"]) > 10
