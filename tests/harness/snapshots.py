"""What a snapshot must keep, and the tools of both sides that restore one.

`fill` writes a history. A `View` is all that a client can read from the compact revision on, so two
clusters can be compared whichever server they run.
"""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from kvstore.cli.main import main
from kvstore.pb import rpc_pb2
from tests.harness.client import Client, delete_op, put_op
from tests.harness.cluster import Cluster
from tests.harness.etcd_programs import etcd_binary

TTL_S = 3600
ETCDUTL = (etcd_binary("etcdutl"), "snapshot")
OURS = (sys.executable, "-m", "kvstore", "snapshot")
ETCD = (etcd_binary("etcd"),)
KEEP_HISTORY = "--bump-revision=0"
BULK_KEYS = 700
"""Three fill a page: enough for several branch pages in a bbolt file; looked at once only."""
AFTER_BULK = b"c"


def fill(client: Client) -> None:
    """Puts, overwrites, deletes, transactions, leases, and a compaction somewhere in between."""
    lease = client.grant(TTL_S, 0x1001).ID
    client.grant(TTL_S, 0x1002)
    for i in range(0, BULK_KEYS, 100):
        client.txn(success=[put_op(b"bulk/%06d" % n, b"x" * 1100) for n in range(i, i + 100)])
    for i in range(60):
        client.put(b"k%d" % (i % 17), b"value %d" % i, lease=lease if i % 5 == 0 else 0)
        if i % 7 == 0:
            client.delete(b"k%d" % (i % 13))
        if i % 11 == 0:
            client.txn(success=[put_op(b"t", b"%d" % i), delete_op(b"k1"), put_op(b"u%d" % i, b"")])
    client.put(b"bulk/large", bytes(range(256)) * 4000)
    compacted = client.put(b"keep").header.revision
    client.compact(compacted, physical=True)
    for i in range(25):
        client.put(b"k%d" % (i % 5), b"later %d" % i)
        if i % 6 == 0:
            client.delete(b"k", range_end=b"k3")
    client.put(b"leased", b"alive", lease=lease)


@dataclass(frozen=True)
class View:
    """The readable state at `revision` and before. Equal stores give equal views."""

    revision: int
    compact_revision: int
    hash: int
    ranges: list[bytes]
    """The key-values at each revision, as bytes."""
    events: list[bytes]
    leases: dict[int, tuple[int, list[bytes]]]
    """Granted TTL and keys of each lease."""


def view(client: Client, revision: int) -> View:
    """Read the `View` of one member."""
    hashed = client.hash_kv(revision)
    first = hashed.compact_revision
    ranges = []
    for at in range(first, revision + 1):
        response = client.get(b"\0" if at == revision else AFTER_BULK, range_end=b"\0", revision=at)
        ranges.append(b"".join(kv.SerializeToString() for kv in response.kvs))
    leases = {}
    for status in client.call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest()).leases:
        found = client.time_to_live(status.ID, keys=True)
        leases[status.ID] = (found.grantedTTL, sorted(found.keys))
    return View(revision, first, hashed.hash, ranges, history(client, first, revision), leases)


def history(client: Client, first: int, last: int) -> list[bytes]:
    """Return the events of all keys from revision `first` to `last`, read by a watch."""
    with client.watch(first) as responses:
        events: list[bytes] = []
        for response in responses:
            assert not response.canceled, response
            for event in response.events:
                if event.kv.mod_revision > last:
                    return events
                events.append(event.SerializeToString())
                # The last revision of `fill` and of its callers is one put: nothing follows it.
                if event.kv.mod_revision == last:
                    return events
    raise AssertionError("the watch ended")


def run(*command: str | Path) -> subprocess.CompletedProcess[str]:
    """Run a tool to its end."""
    return subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=120)


def _identity(cluster: Cluster, i: int) -> list[str]:
    """The flags of a member that a restore takes, too."""
    wanted = ("name", "data-dir", "initial-cluster", "initial-cluster-token")
    return [
        flag
        for flag in cluster.command(i)
        if flag.partition("=")[0].removeprefix("--") in (*wanted, "initial-advertise-peer-urls")
    ]


def restore(tool: tuple[str, ...], snapshot: Path, cluster: Cluster, *flags: str) -> None:
    """Make the data directories of all members of a cluster that was not started yet.

    Unless `flags` say otherwise, the history is kept.
    """
    if tool == OURS:
        flags = (KEEP_HISTORY, *flags)
    for i, member in enumerate(cluster.members):
        done = run(*tool, "restore", snapshot, *_identity(cluster, i), *flags)
        assert done.returncode == 0, done.stdout + done.stderr
        assert member.data_dir.is_dir()


def restore_here(snapshot: Path, cluster: Cluster, *flags: str) -> None:
    """Like `restore` with `OURS`, but in this process, which saves an interpreter per member."""
    for i in range(len(cluster.members)):
        words = [str(snapshot), *_identity(cluster, i), KEEP_HISTORY, *flags]
        assert main(["snapshot", "restore", *words]) == 0


def save(cluster: Cluster, i: int, path: Path) -> Path:
    """Save a snapshot of one member with the real etcdctl, which checks size and the digest's
    position."""
    done = cluster.etcdctl("snapshot", "save", str(path), endpoints=[cluster.members[i].endpoint])
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Snapshot saved at" in done.stdout
    return path
