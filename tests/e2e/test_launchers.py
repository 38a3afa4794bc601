"""The contract with launchers and runbooks: systemd's notification and the lines of the log."""

import json
import socket

import grpc
import pytest

from kvstore.cluster.processes.launch import START_S, wait_until
from tests.harness.cluster import Cluster
from tests.harness.etcdctl import ok

READY = "ready to serve client requests"


def logged(member, text):
    lines = member.log_path.read_text().split("\n")[:-1]
    return [json.loads(line) for line in lines if text in line]


def wait_logged(member, text, count=1):
    wait_until(lambda: len(logged(member, text)) >= count, START_S, f"{member.name} logs {text!r}")
    return logged(member, text)


@pytest.mark.parametrize("abstract", [False, True])
def test_a_member_reports_ready_once_it_has_a_quorum(tmp_path, tmp_path_factory, request, abstract):
    if not abstract:
        request.getfixturevalue("real_starts")
    name = str(tmp_path_factory.mktemp("s") / "n")  # addresses have at most 108 bytes
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as init, Cluster(2, tmp_path) as cluster:
        init.bind(f"\0{name}" if abstract else name)
        first = cluster.members[0]
        first.environment["NOTIFY_SOCKET"] = f"@{name}" if abstract else name
        cluster.launch(0)
        wait_logged(first, "raft state changed")
        assert not logged(first, READY)
        with pytest.raises(BlockingIOError):
            init.recv(100, socket.MSG_DONTWAIT)

        cluster.launch(1)
        init.settimeout(START_S)
        assert init.recv(100) == b"READY=1"
        assert len(logged(first, READY)) == 1
        assert cluster.client(0).put(b"k", b"v").header.revision == 2


def test_a_member_serves_although_the_notification_fails(tmp_path):
    with Cluster(1, tmp_path) as cluster:
        cluster.members[0].environment["NOTIFY_SOCKET"] = str(tmp_path / "missing")
        cluster.start()
        [line] = wait_logged(cluster.members[0], "failed to notify systemd")
        assert line["NOTIFY_SOCKET"].endswith("missing")
        assert cluster.client(0).put(b"k", b"v").header.revision == 2


def test_elections_and_snapshots_are_logged_in_etcds_words(tmp_path):
    flags = ["--snapshot-count=10", "--snapshot-catchup-entries=5"]
    with Cluster(3, tmp_path, flags=flags) as cluster:
        cluster.start()
        leader, away = cluster.leader(), cluster.followers()[0]
        status = cluster.client(leader).status()
        leading, lagging = cluster.members[leader], cluster.members[away]
        assert wait_logged(leading, f"{status.leader:x} became leader at term {status.raftTerm}")
        assert wait_logged(lagging, f"elected leader {status.leader:x}")
        cluster.kill(away)
        cluster.lose_log(leader, status.raftIndex + 10)
        assert logged(leading, "saved snapshot")
        cluster.start(away)
        assert wait_logged(leading, "sent database snapshot")
        assert wait_logged(lagging, "applied snapshot")


@pytest.mark.long
def test_the_log_follows_a_database_that_fills_up_and_is_emptied(tmp_path):
    quota, warning = 4 * 2**20, "80% of its quota"
    with Cluster(1, tmp_path, flags=[f"--quota-backend-bytes={quota}"]) as cluster:
        cluster.start()
        member, client = cluster.members[0], cluster.client(0)

        def put(share):
            for _ in range(int(share * 32)):
                client.put(b"k", bytes(quota // 32))

        put(0.5)
        wait_until(lambda: client.status().dbSize > quota / 2, START_S, "a commit")
        assert not logged(member, warning)
        with pytest.raises(grpc.RpcError, match="database space exceeded"):
            put(1)
        [line] = wait_logged(member, warning)
        assert line["db-size-bytes"] >= 0.8 * line["quota-size-bytes"] == 0.8 * quota
        [line] = logged(member, "alarm raised")
        header = client.status().header
        assert (line["alarm"], line["from"]) == ("NOSPACE", f"{header.member_id:x}")

        ok(cluster.etcdctl("compact", str(header.revision)))
        [line] = wait_logged(member, "finished scheduled compaction")
        assert line["compact-revision"] == header.revision
        ok(cluster.etcdctl("defrag"))
        ok(cluster.etcdctl("alarm", "disarm"))
        assert len(logged(member, "alarm disarmed")) == len(logged(member, warning)) == 1

        with pytest.raises(grpc.RpcError, match="database space exceeded"):
            put(1)
        cluster.stop(0)
        assert logged(member, "closed etcd server")
        cluster.start(0)
        assert len(logged(member, "alarm raised")) == 3, "a start repeats a standing alarm"


def test_the_request_limit_does_not_keep_a_member_from_announcing_itself(tmp_path):
    with Cluster(1, tmp_path, flags=["--max-request-bytes=30"]) as cluster:
        for _ in range(2):  # the second start finds a higher cluster level
            cluster.start()
            assert cluster.client(0).put(b"k", b"v").header.revision
            with pytest.raises(grpc.RpcError, match="request is too large"):
                cluster.client(0).put(b"k", bytes(30))
            wait_logged(cluster.members[0], "cluster level")
            cluster.stop(0)
