"""Members are restarted one by one, as at an upgrade, and clients notice nothing."""

import signal
from pathlib import Path

import grpc
import pytest

from kvstore.cluster.processes.launch import START_S, STOP_S, wait_until
from tests.harness.client import Client, rpc_pb2
from tests.harness.cluster import Cluster, reference_under_test
from tests.harness.prometheus import scrape
from tests.harness.rolling import roll

RESTARTS = 4
"""Each member once, and the first one again."""


@pytest.mark.skipif(reference_under_test(), reason="etcd loses calls in flight when it stops")
@pytest.mark.long
def test_no_call_fails_while_members_are_restarted_one_by_one(tmp_path: Path) -> None:
    """MNT-30, RFT-04, RFT-07."""
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        seen = roll(cluster, RESTARTS)
    assert seen.failures == []
    assert all(seen.calls[kind] > RESTARTS for kind in ("put", "get", "txn"))


@pytest.mark.skipif(reference_under_test(), reason="etcd closes the connection without an answer")
def test_a_write_that_cannot_end_is_answered_when_the_member_stops(tmp_path: Path) -> None:
    """RFT-07, GEN-10: clients repeat a call that ends as Canceled; this write may still happen."""
    # The write must not time out before the member gives up on it: 5 s and two election time-outs.
    with Cluster(3, tmp_path, flags=["--election-timeout=5000"]) as cluster:
        cluster.start()
        leader = cluster.leader()
        cluster.kill(*cluster.followers())
        client = Client(cluster.members[leader].endpoint)
        write = client.rpcs["KV/Put"].future(rpc_pb2.PutRequest(key=b"k"), timeout=STOP_S)
        endpoint = cluster.members[leader].endpoint
        wait_until(
            lambda: scrape(endpoint).sum("etcd_server_proposals_pending") > 0,
            START_S,
            "the write is in flight",
        )
        cluster.members[leader].signal(signal.SIGTERM)
        error = write.exception()
        assert isinstance(error, grpc.RpcError)
        assert (error.code(), error.details()) == (
            grpc.StatusCode.UNAVAILABLE,
            "etcdserver: server stopped",
        )
        assert cluster.members[leader].wait_exit() == 0
        client.close()
