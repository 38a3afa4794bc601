"""Tests of the fixtures that `test_without_linux` runs in a pytest of their own."""

import json
import shutil
import ssl
import sys
import urllib.request
from contextlib import closing
from http.client import HTTPSConnection
from itertools import permutations
from pathlib import Path

import grpc
import pytest

from kvstore.client import Rpcs
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.pb import rpc_pb2
from kvstore.server.storage.ring import open_ring
from kvstore.system import procfs
from kvstore.testing import Cluster, wait_until
from tests.system.certificates import peer_certificates

PATIENCE_S = 60.0
ETCD = shutil.which("etcd", path=Path(sys.executable).parent) or "etcd"


def puts(cluster: Cluster, number: int, key: bytes) -> bool:
    try:
        Rpcs(cluster.channel(number))["KV/Put"](rpc_pb2.PutRequest(key=key), timeout=2)
    except grpc.RpcError:
        return False
    return True


def has(cluster: Cluster, number: int, key: bytes) -> bool:
    request = rpc_pb2.RangeRequest(key=key, serializable=True)
    return bool(Rpcs(cluster.channel(number))["KV/Range"](request, timeout=PATIENCE_S).count)


def check_partition(cluster: Cluster) -> None:
    old = cluster.leader()
    other = (old + 1) % 3
    with cluster.partitioned([old]):
        wait_until(lambda: puts(cluster, other, b"apart"), PATIENCE_S, "the majority writes")
        assert not has(cluster, old, b"apart")
        assert cluster.links.reset(old) > 0  # new connections must be recognised, too
        assert not puts(cluster, old, b"minority")
        assert not has(cluster, old, b"apart")
    wait_until(lambda: has(cluster, old, b"apart"), PATIENCE_S, "the old leader catches up")
    assert set() < set(cluster.links.held()) <= {p for p in permutations(range(3), 2) if old in p}


def test_fixture(etcd_cluster: Cluster) -> None:
    assert not procfs.lists_sockets() and open_ring(4096) is None
    check_partition(etcd_cluster)
    etcd_cluster.kill(0)
    etcd_cluster.start(0)
    assert has(etcd_cluster, 0, b"apart")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"{etcd_cluster.client_urls[0]}/debug/vars") as page:
        assert json.load(page)["file_descriptor_limit"] == 256
    with opener.open(f"{etcd_cluster.client_urls[0]}/metrics") as page:
        assert b"\nprocess_max_fds 256" in page.read()


@pytest.mark.parametrize("peers", ["plain", "auto", "verified"])
@pytest.mark.parametrize("program", [PROGRAM, (ETCD,)], ids=["kvstore", "etcd"])
def test_wrapped(tmp_path: Path, program: tuple[str, ...], peers: str) -> None:
    flags = {"plain": [], "auto": ["--peer-auto-tls"], "verified": peer_certificates(tmp_path)}
    wrapped = ("sh", "-c", '"$@"; exit $?', "sh", *program)
    with Cluster(3, tmp_path, program=wrapped, flags=flags[peers], tls="mutual") as cluster:
        cluster.start()
        check_partition(cluster)


def test_access(tmp_path: Path) -> None:
    flags = [*peer_certificates(tmp_path), "--peer-cert-allowed-cn=peer"]
    with Cluster(1, tmp_path, flags=flags) as cluster:
        cluster.start()

        def version(name: str) -> bytes:
            context = ssl.create_default_context(cafile=tmp_path / "ca.crt")
            if name:
                context.load_cert_chain(tmp_path / f"{name}.crt", tmp_path / f"{name}.key")
            port = cluster.members[0].place.advertised_port
            with closing(
                HTTPSConnection("127.0.0.1", port, timeout=PATIENCE_S, context=context)
            ) as web:
                web.request("GET", "/version")
                return web.getresponse().read()

        assert b"etcdserver" in version("peer")
        for name in ("stranger", ""):
            with pytest.raises((ConnectionError, ssl.SSLError)):
                version(name)
