"""Somebody at the peer port who claims to be a member, against real servers."""

from pathlib import Path

import pytest

from kvstore.cluster.processes.launch import wait_until
from kvstore.server.peer import codec
from kvstore.server.peer.handshake import (
    Verdict,
    encode_response,
)
from raft import Message, MessageKind
from tests.harness.cluster import Cluster, reference_under_test
from tests.harness.peer_port import connect_as, read_answer, shake_hands

pytestmark = pytest.mark.skipif(reference_under_test(), reason="speaks this project's protocol")

HEARTBEATS = 3


def test_a_cluster_elects_again_after_a_message_of_the_last_term_there_is(tmp_path: Path) -> None:
    """One such message used to end all elections for good, restarts included."""
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        leader, (claimed, _) = cluster.leader(), cluster.followers()
        before = cluster.client(leader).status().raftTerm
        sock, to, from_ = connect_as(cluster, leader, claimed)
        with sock:
            message = Message(MessageKind.HEARTBEAT, to, from_, term=codec.MAX_NUMBER)
            sock.sendall(codec.encode_message(message) * HEARTBEATS)
            wait_until(
                lambda: cluster.client(leader).status().raftTerm > before + 1000,
                10.0,
                "the message has an effect",
            )
        cluster.wait_ready()
        cluster.client(claimed).put(b"k", b"v")
        assert cluster.client(leader).status().raftTerm < codec.MAX_NUMBER // 2
        cluster.kill()
        cluster.start()
        assert cluster.client(leader).get(b"k").kvs[0].value == b"v"


def test_an_unreadable_introduction_is_refused(tmp_path: Path) -> None:
    with Cluster(2, tmp_path) as cluster:
        cluster.start()
        for introduction in (b"", b"{}", b"[" * 60_000, b"\xff"):
            sock, _ = shake_hands(cluster, 0, 1)
            with sock:
                sock.sendall(encode_response(Verdict.ACCEPTED, introduction=introduction))
                assert read_answer(sock).status == Verdict.NOT_ADMITTED
        assert cluster.client(0).put(b"k", b"v")
