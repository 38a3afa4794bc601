"""The cluster of the end-to-end tests: `kvstore.testing.Cluster`, with clients and etcdctl.

The tests use only the network API and etcd's own flags. So with ``E2E_PROGRAM=etcd`` they also run
against etcd itself, which validates the tests.
"""

import math
import os
import re
import subprocess
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore.cluster import cluster
from kvstore.cluster.processes.launch import PROGRAM, START_S, wait_until
from kvstore.cluster.processes.server_version import ask
from tests.harness.client import Client
from tests.harness.etcd_programs import etcd_binary
from tests.harness.etcdctl import EtcdctlStream, run_etcdctl
from tests.harness.processes import PATIENCE_S, until_answered

WRITES_PER_CHECK = 50
CONCURRENT_WRITES = 200
"""Writes between two checks whether the log was compacted, while a member is cut off."""
_COMPACTED_LOG = re.compile(rb'"(?:kept_from|compact-index)":\s*(\d+)')
_LOG_LIMITS = re.compile(r"--snapshot-(?:count|catchup-entries)=(\d+)")


def reference_under_test() -> bool:
    """Return whether real etcd is under test. A few guarantees hold only for kvstore."""
    return os.environ.get("E2E_PROGRAM") == "etcd"


def program_under_test() -> tuple[str, ...]:
    return (etcd_binary("etcd"),) if reference_under_test() else PROGRAM


class Cluster(cluster.Cluster):
    """It runs the program under test unless another is given, and keeps a client for each member.

    Attributes:
        own_flags: member -> extra flags, which follow the common flags.
    """

    def __init__(
        self,
        size: int,
        directory: Path,
        program: Sequence[str] | None = None,
        flags: Sequence[str] = (),
        token: str = "e2e",
        *,
        links: bool = False,
        **options: Any,
    ) -> None:
        chosen = program or program_under_test()
        flags = (f"--initial-cluster-token={token}", *flags)
        self.own_flags: dict[int, Sequence[str]] = {}
        self._clients: dict[int, Client] = {}
        super().__init__(size, directory, program=chosen, flags=flags, links=links, **options)

    def command(self, number: int) -> list[str]:
        return [*super().command(number), *self.own_flags.get(number, ())]

    def client(self, number: int) -> Client:  # type: ignore[override]
        if number not in self._clients:
            self._clients[number] = Client(self.members[number].endpoint)
        return self._clients[number]

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()
        super().close()

    def new_member(self) -> int:
        """Allocate a new member and return its number, without adding it to the member list."""
        self.members.append(self._member(len(self.members)))
        return len(self.members) - 1

    def launch(self, number: int, *more_flags: str) -> None:
        """Start a member and return at once; `more_flags` come last, so they win."""
        self.members[number].start([*self.command(number), *more_flags])

    def kill_and_start(self, number: int) -> None:
        self.kill(number)
        self.start(number)

    def metric(self, number: int, name: str) -> float:
        """Return the sum of a metric's samples on one member."""
        url = f"http://{self.members[number].endpoint}/metrics"
        with urllib.request.urlopen(url, timeout=PATIENCE_S) as response:
            lines = response.read().decode().splitlines()
        samples = [line for line in lines if line.startswith((f"{name} ", f"{name}{{"))]
        return sum(float(line.rpartition(" ")[2]) for line in samples)

    def rss_kib(self, number: int) -> int:
        """Resident memory of a member in KiB."""
        process = self.members[number].process
        assert process is not None
        out = subprocess.run(
            ["ps", "-o", "rss=", "-p", str(process.pid)], capture_output=True, text=True, check=True
        )
        return int(out.stdout)

    def wait_revision(self, number: int, revision: int, timeout_s: float = PATIENCE_S) -> None:
        def is_applied() -> bool:
            with suppress(grpc.RpcError):
                response = self.client(number).get(b"-", serializable=True)
                return bool(response.header.revision >= revision)
            return False

        wait_until(is_applied, timeout_s, f"member {number} is at revision {revision}")

    def hashes_at(self, revision: int, timeout_s: float = PATIENCE_S) -> set[tuple[int, int]]:
        """Return the members' (hash, compact revision), once they have caught up."""

        def comparable() -> set[tuple[int, int]] | None:
            responses = [self.client(i).hash_kv(revision) for i in range(len(self.members))]
            hashes = {(each.hash, each.compact_revision) for each in responses}
            # At a compaction's own revision, a member returns the hash that it has cached from
            # before the compaction, unless it has restarted since (MNT-21, MNT-23).
            return hashes if len({compacted for _, compacted in hashes} - {revision}) < 2 else None

        for number in range(len(self.members)):
            self.wait_revision(number, revision, timeout_s)
        return wait_until(comparable, timeout_s, "all members have applied the last compaction")

    def same_hash(self) -> bool:
        """Return whether all members have the same hash at a new, uncompacted revision."""
        hashes = self.hashes_at(self.client(0).put(b"-").header.revision)
        return len({value for value, _ in hashes}) == 1

    def wait_equal_hashes(self, timeout_s: float = 60.0) -> int:
        """Wait until all members stand at one revision, then demand equal HashKV there.

        Returns the revision. Different hashes at one revision fail at once: waiting heals a lag,
        never a divergence.
        """
        target = self.client(0).get(b"health").header.revision
        hashes = self.hashes_at(target, timeout_s)
        assert len(hashes) == len({compacted for _, compacted in hashes}), (
            f"members differ at revision {target}: {hashes}"
        )
        return int(target)

    def pause_with_clients(self, number: int) -> None:
        """Pause a follower that gets each write in a message of its own. A few hundred writes then
        fill its window; the batches for an idle follower would all wait in its socket."""
        for _ in range(2):  # The first read can overtake an acknowledgement, which revokes it.
            self.client(number).get(b"any")
        self.pause(number)

    def first_log_index(self, number: int) -> int:
        """Return the first index kept by a member's last log compaction (etcd logs one less)."""
        indexes = _COMPACTED_LOG.findall(self.members[number].log_path.read_bytes())
        return max(map(int, indexes), default=0)

    def lose_log(self, number: int, index: int) -> None:
        """Write through a leader until its log begins after `index`, so a lagging member needs a
        snapshot. The leader keeps the log for a lost member until it considers that member dead."""
        limits = _LOG_LIMITS.findall(" ".join(self.flags))
        enough = index + sum(map(int, limits)) if len(limits) == 2 else math.inf

        def begins_later() -> bool:
            # Once there are enough entries, a single write makes the leader try to compact.
            lacking = enough - self.client(number).status().raftIndex
            for _ in range(WRITES_PER_CHECK if lacking > 0 else 1):
                self.client(number).put(b"filler", b"")
            return self.first_log_index(number) > index

        wait_until(begins_later, START_S, f"the log begins after {index}", poll_s=0.05)

    @contextmanager
    def cut_off_until_it_needs_a_snapshot(self, number: int, key: bytes) -> Iterator[int]:
        """Cut a member off and write a key until the others have compacted the log that it lacks.
        Yields the last revision. Afterwards the link heals; whatever was sent meanwhile is lost."""
        assert self.links is not None
        others = [i for i in range(len(self.members)) if i != number]
        with self.partitioned([number]):
            needed_index = self.status(number, PATIENCE_S).raftIndex + 1
            deadline = time.monotonic() + PATIENCE_S
            until_answered(lambda: self.client(others[0]).put(key))  # wait until there is a leader
            while min(map(self.first_log_index, others)) <= needed_index:
                assert time.monotonic() < deadline, "the log is not compacted"
                last = max(self.client(others[0]).put_many([key] * CONCURRENT_WRITES))
            yield last
            self.links.reset(number)

    def etcdctl(
        self,
        *args: str,
        endpoints: Sequence[str] | None = None,
        input: str | None = None,  # noqa: A002 - the name it has in subprocess.run
        timeout: float = 30.0,
    ) -> subprocess.CompletedProcess[str]:
        """Run the real etcdctl once, by default with all endpoints; never raises on failure.

        Output bytes that are not UTF-8 (``-w protobuf``) come as surrogate escapes.
        """
        return run_etcdctl(args, endpoints or self.endpoints, input, timeout)

    def etcdctl_stream(self, *args: str, endpoints: Sequence[str] | None = None) -> EtcdctlStream:
        """Start etcdctl and read its lines as they come; ended when the context is left."""
        return EtcdctlStream(args, endpoints or self.endpoints)

    def revision(self, key: str) -> int:
        """Return the revision at which `key` was written last."""
        return int(self.client(0).get(key.encode()).kvs[0].mod_revision)


def graduated_flag(name: str, value: object) -> str:
    """Spell a flag that was experimental before etcd 3.6. 3.7 refuses the old name."""
    version = ask(program_under_test(), "--version") if reference_under_test() else ""
    is_experimental = re.search(r"etcd Version: 3\.[0-5]\.", version)
    return f"--{'experimental-' if is_experimental else ''}{name}={value}"


def progress_flag(interval: str) -> str:
    """The flag for periodic watch progress, as the program under test spells it."""
    return graduated_flag("watch-progress-notify-interval", interval)


OURS_ONLY = pytest.mark.skipif(
    reference_under_test(), reason="etcd 3.5.1 does not have this, or has another form of it"
)
