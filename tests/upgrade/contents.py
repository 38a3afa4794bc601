"""Write data of every kind through etcd's API, and read it back for comparisons."""

from __future__ import annotations

from contextlib import closing
from typing import Any

from kvstore.pb import rpc_pb2 as pb
from kvstore.testing import Cluster
from kvstore.testing.launch.processes import wait_until
from tests.harness.client import Client, delete_op, put_op
from tests.upgrade.versions import Version

WAIT_S = 60.0
LEASE = 7
COMPACTED = 3
LOG_ONLY = "--backend-batch-interval=1h"
"""With this flag, a killed member has its latest writes only in its log."""
CALM = ("--heartbeat-interval=100", "--election-timeout=3000")
"""Keeps the leader on a busy machine: 0.1.0 fails the writes that an election interrupts."""


def start(cluster: Cluster, version: Version, *numbers: int, wait: bool = True) -> None:
    """Start some members, by default all, with a version."""
    for number in numbers or cluster.numbers:
        version.give_to(cluster.members[number])
    cluster.start(*numbers, wait=wait, timeout_s=WAIT_S)


def fill(endpoint: str) -> None:
    """Write keys with a history, a compaction, and leases to an empty cluster."""
    with closing(Client(endpoint)) as client:
        for value in (b"1", b"2", b"", bytes(70_000)):
            client.put(b"key", value)
        client.compact(COMPACTED, physical=True)
        for key in (b"revoked", b"leased"):
            client.grant(3600, LEASE)
            client.put(key, b"v", lease=LEASE)
            if key == b"revoked":
                client.revoke(LEASE)
        client.put(b"leased", b"w", ignore_lease=True)
        absent = pb.Compare(key=b"\xff\x00", target=pb.Compare.MOD, mod_revision=0)
        for _ in range(2):
            client.txn([absent], [put_op(absent.key, b"v")], [delete_op(b"key"), put_op(b"b", b"")])
        client.delete(b"b")
        repeated_fields = pb.PutRequest(key=b"twice", value=b"v").SerializeToString() * 2
        client.raw_unary("/etcdserverpb.KV/Put", repeated_fields)


def keys_and_leases(endpoint: str) -> dict[str, Any]:
    """Return the keys at each revision since `fill` compacted, and the leases."""
    with closing(Client(endpoint)) as client:
        revisions = range(COMPACTED, client.get(b"key").header.revision + 1)
        listed = client.call("Lease/LeaseLeases", pb.LeaseLeasesRequest()).leases
        leases = [client.time_to_live(lease.ID, keys=True) for lease in listed]
        hashed = client.hash_kv()
        return {
            "history": [
                list(client.get(b"\0", range_end=b"\0", revision=r).kvs) for r in revisions
            ],
            "leases": {lease.ID: (lease.grantedTTL, sorted(lease.keys)) for lease in leases},
            "hash": (hashed.hash, hashed.compact_revision),
        }


def contents(endpoint: str) -> dict[str, Any]:
    """Return `keys_and_leases`, the members and the alarms."""
    with closing(Client(endpoint)) as client:
        members = client.member_list()
        return keys_and_leases(endpoint) | {
            "cluster": (members.header.cluster_id, list(members.members)),
            "alarms": list(client.alarm(pb.AlarmRequest.GET).alarms),
        }


def wait_for_equal_hashes(cluster: Cluster) -> None:
    """Wait until all voters store the same bytes for keys, leases, members and alarms."""

    def hash_of(number: int) -> int:
        with closing(Client(cluster.members[number].endpoint)) as client:
            return int(client.call("Maintenance/Hash", pb.HashRequest()).hash)

    wait_until(lambda: len(set(map(hash_of, cluster.numbers))) == 1, WAIT_S, "equal hashes", 0.2)
