"""``kvstore du`` finds what fills the database, and predicts what can be freed."""

import json

import pytest

from kvstore.client import Put
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.dashboard.monitor import usage
from kvstore.pb import rpc_pb2
from kvstore.testing import Cluster, User, wait_until
from tests.cli.here import kvstore, output
from tests.harness.etcd_programs import etcd_binary

pytestmark = [pytest.mark.medium, pytest.mark.etcd(size=1, links=False)]


def du(cluster, words=""):
    return json.loads(output(cluster, f"du -w json {words}"))


def counts(rows):
    return [(row["name"], row["keys"], row["old_versions"]) for row in rows]


@pytest.mark.parametrize("server", ["kvstore", pytest.param("etcd", marks=pytest.mark.long)])
def test_history_counts_and_the_prediction_holds(server, tmp_path):
    program = PROGRAM if server == "kvstore" else [etcd_binary("etcd")]
    with Cluster(1, tmp_path, program=program, links=False) as cluster:
        cluster.start()
        client = cluster.client(timeout_s=60)
        client.put("/r/leases/node", "compacted")
        client.compact(client.put("/r/leases/node", "x" * 20_000).header.revision)
        for _ in range(100):
            client.put("/r/leases/node", "x" * 20_000)
        client.txn(then=[Put(f"/r/pods/ns/{n}", "x" * 5000) for n in range(100)])
        client.put("/r/gone\x1b", "x" * 50_000)
        client.delete("/r/gone\x1b")
        found = du(cluster)
        assert counts(found["prefixes"]) == [
            ("/r/leases/", 1, 100),
            ("/r/pods/", 100, 0),
            ("/r/", 0, 2),
        ]
        assert counts(found["keys"])[:2] == [("/r/leases/node", 1, 100), ("/r/gone\x1b", 0, 2)]
        assert counts(du(cluster, "/r/pods/")["prefixes"]) == [("/r/pods/ns/", 100, 0)]
        assert "/r/gone\\x1b" in output(cluster, "du")

        if server == "etcd":
            # Its size in use depends on how the writes were batched. This call makes it commit.
            client.call("Maintenance/Hash", rpc_pb2.HashRequest())
        else:
            wait_until(lambda: client.status().dbSizeInUse > 2_800_000, 60, "all is committed")
        found = du(cluster)
        output(cluster, "compaction --physical now")
        output(cluster, "defrag")
        freed = found["db_bytes"] - client.status().dbSize
        assert freed == pytest.approx(found["free_bytes"] + found["compactable_bytes"], rel=0.15)
        assert du(cluster)["total"]["history_bytes"] == 0


def test_with_too_many_names_the_totals_and_the_large_rows_stay_right(shared_etcd, monkeypatch):
    client = shared_etcd.client(timeout_s=60)
    client.txn(then=[Put(f"many/{kind}/{n}/key", "") for kind in "ab" for n in range(60)])
    client.put("many/a/7/large", "x" * 9000)
    exact = du(shared_etcd, "many/ -n 2")
    monkeypatch.setattr(usage, "MAX_NAMES", 16)
    bounded = du(shared_etcd, "many/ -n 2")
    assert (bounded["total"], bounded["prefixes"]) == (exact["total"], exact["prefixes"])
    assert bounded["keys"][0] == exact["keys"][0]


@pytest.mark.etcd(size=1, links=False, users={"app": User("secret", read="app/")})
def test_a_user_measures_only_what_it_may_read(etcd):
    etcd.client(timeout_s=60).put("app/a", "1")
    assert "permission denied" in kvstore(etcd, "du --user app:secret").stderr
    assert du(etcd, "app/ --user app:secret")["total"]["keys"] == 1
    assert du(etcd, "app/none --user app:secret")["keys"] == []
