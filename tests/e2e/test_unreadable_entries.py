"""Entries that no member can read, put into the log through the peer port: no member ends."""

from pathlib import Path

from kvstore.cluster.processes.launch import Member, wait_until
from kvstore.server.node.request import Kind, encode
from kvstore.server.peer.codec import encode_message
from raft import NORMAL, Message, MessageKind
from tests.harness.cluster import Cluster
from tests.harness.peer_port import connect_as

PASSED_OVER = "passed over a log entry that cannot be read"
WAIT_S = 20.0


def forward(cluster: Cluster, entries: list[bytes]) -> None:
    """Send the leader proposals in the name of another member, past all checks of requests."""
    peer, to, sender = connect_as(cluster, cluster.leader(), cluster.followers()[0])
    forwarded = [(0, NORMAL, data) for data in entries]
    with peer:
        peer.sendall(encode_message(Message(MessageKind.PROPOSE, to, sender, entries=forwarded)))


def times_passed_over(member: Member) -> int:
    return member.log_path.read_text().count(PASSED_OVER)


def test_an_entry_that_cannot_be_read_ends_no_member_and_no_start(tmp_path: Path) -> None:
    bad = [
        encode(kind, b"\xff\xff\xff")
        for kind in (Kind.PUT, Kind.TXN, Kind.PUBLISH, Kind.DIR_INCARNATION)
    ]
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        forward(cluster, bad)
        for member in cluster.members:
            wait_until(
                lambda member=member: times_passed_over(member) == len(bad),  # type: ignore[misc]
                WAIT_S,
                f"the entries have reached {member.name}",
            )
        cluster.client(0).put(b"before", b"1")
        cluster.kill()
        cluster.start()
        assert cluster.client(0).get(b"before").kvs[0].value == b"1"
        cluster.wait_equal_hashes()
