"""Write data of every kind through etcd's API, and read it back for comparisons."""

from contextlib import closing, nullcontext
from typing import Any

import grpc

from kvstore.cluster.processes.launch import wait_until
from kvstore.pb import rpc_pb2 as pb
from kvstore.testing import Cluster
from tests.harness.client import Calls, Client, delete_op, put_op
from tests.upgrade.versions import Version

WAIT_S = 60.0
LEASE = 7
COMPACTED = 3
LOG_ONLY = "--backend-batch-interval=1h"
"""With this flag, a killed member has its latest writes only in its log."""
CALM = ("--heartbeat-interval=100", "--election-timeout=3000")
"""Keeps the leader on a busy machine: 0.1.0 fails the writes that an election interrupts."""


class _Borrower(Client):
    """A client on a channel that it does not close."""

    def __init__(self, channel):
        Calls.__init__(self, channel)


class _WithToken(grpc.UnaryUnaryClientInterceptor):
    def __init__(self, token):
        self._token = token

    def intercept_unary_unary(self, continuation, details, request):
        return continuation(details._replace(metadata=[("token", self._token)]), request)


def as_root(cluster: Cluster, number: int) -> grpc.Channel:
    """Return a channel to a member that has the cluster's certificates, and a login if needed."""
    channel = cluster.channel(number)
    if not cluster.root_password:
        return channel
    login = pb.AuthenticateRequest(name="root", password=cluster.root_password)
    token = Calls(channel).call("Auth/Authenticate", login, WAIT_S).token
    return grpc.intercept_channel(channel, _WithToken(token))


def connected(member: str | grpc.Channel):
    """Return a context with a client of a member, given by its endpoint or a channel."""
    return closing(Client(member)) if isinstance(member, str) else nullcontext(_Borrower(member))


def start(cluster: Cluster, version: Version, *numbers: int, wait: bool = True) -> None:
    """Start some members, by default all, with a version."""
    for number in numbers or cluster.numbers:
        version.give_to(cluster.members[number])
    cluster.start(*numbers, wait=wait, timeout_s=WAIT_S)


def fill(member: str | grpc.Channel) -> None:
    """Write keys with a history, a compaction, and leases to an empty cluster."""
    with connected(member) as client:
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


def keys_and_leases(member: str | grpc.Channel) -> dict[str, Any]:
    """Return the keys at each revision since `fill` compacted, and the leases."""
    with connected(member) as client:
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


def contents(member: str | grpc.Channel) -> dict[str, Any]:
    """Return `keys_and_leases`, the members and the alarms."""
    with connected(member) as client:
        members = client.member_list()
        return keys_and_leases(member) | {
            "cluster": (members.header.cluster_id, list(members.members)),
            "alarms": list(client.alarm(pb.AlarmRequest.GET).alarms),
        }


def wait_for_equal_hashes(cluster: Cluster) -> None:
    """Wait until all voters store the same bytes for keys, leases, members and alarms."""

    channels = {number: as_root(cluster, number) for number in cluster.numbers}

    def hash_of(number: int) -> int:
        with connected(channels[number]) as client:
            return int(client.call("Maintenance/Hash", pb.HashRequest()).hash)

    wait_until(lambda: len(set(map(hash_of, cluster.numbers))) == 1, WAIT_S, "equal hashes", 0.2)
