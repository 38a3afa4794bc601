"""Somebody at the peer port who claims to be a member, against real servers."""

from __future__ import annotations

import json
import socket
import urllib.request
from pathlib import Path

import pytest

from kvstore.peer import codec
from kvstore.peer.handshake import (
    PROTOCOL_VERSION,
    Handshake,
    Purpose,
    Verdict,
    encode_answer,
    take_answer,
)
from kvstore.testing.processes import wait_until
from raft import Message, MessageKind
from tests.harness.cluster import Cluster, reference_under_test

pytestmark = pytest.mark.skipif(reference_under_test(), reason="speaks this project's protocol")

HEARTBEATS = 3


def claim(cluster: Cluster, victim: int, claimed: int) -> tuple[socket.socket, int, int]:
    """Shake hands with one member as another; return the connection and both ids.

    The peer port itself tells strangers all that this takes.
    """
    with urllib.request.urlopen(f"{cluster.members[victim].peer_url}/members") as answer:
        cluster_id = int(answer.headers["X-Etcd-Cluster-Id"], 16)
        ids = {member["name"]: member["id"] for member in json.load(answer)}
    to, from_ = ids[cluster.members[victim].name], ids[cluster.members[claimed].name]
    sock = socket.create_connection(
        ("127.0.0.1", cluster.members[victim].place.peer_port), timeout=10
    )
    sock.sendall(Handshake(PROTOCOL_VERSION, Purpose.STREAM, cluster_id, from_, to).encode())
    received = b""
    while take_answer(received) is None:
        received += sock.recv(100)
    assert received == encode_answer(Verdict.ACCEPTED)
    return sock, to, from_


def test_a_cluster_elects_again_after_a_message_of_the_last_term_there_is(tmp_path: Path) -> None:
    """One such message used to end all elections for good, restarts included."""
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        leader, (claimed, _) = cluster.leader(), cluster.followers()
        before = cluster.client(leader).status().raftTerm
        sock, to, from_ = claim(cluster, leader, claimed)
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
