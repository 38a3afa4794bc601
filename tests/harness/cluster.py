"""The cluster of the end-to-end tests: `kvstore.testing.Cluster`, with clients and etcdctl.

The tests use only the network API and etcd's own flags. So with ``E2E_PROGRAM=etcd`` they also run
against etcd itself, which validates the tests.
"""

import math
import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from kvstore.cluster.processes.launch import PROGRAM, START_S, wait_until
from kvstore.cluster.processes.server_version import ask
from tests.harness.client import Client
from tests.harness.etcd_programs import etcd_binary
from tests.harness.etcdctl import EtcdctlStream, run_etcdctl
from tests.harness.processes import ConnectedCluster

WRITES_PER_CHECK = 50
_LOG_LIMITS = re.compile(r"--snapshot-(?:count|catchup-entries)=(\d+)")


def reference_under_test() -> bool:
    """Return whether real etcd is under test. A few guarantees hold only for kvstore."""
    return os.environ.get("E2E_PROGRAM") == "etcd"


def program_under_test() -> tuple[str, ...]:
    return (etcd_binary("etcd"),) if reference_under_test() else PROGRAM


class Cluster(ConnectedCluster):
    """A cluster without proxies. It runs the program under test, unless another is given."""

    client_class = Client

    def __init__(
        self,
        size: int,
        directory: Path,
        program: Sequence[str] | None = None,
        flags: Sequence[str] = (),
        token: str = "e2e",
    ) -> None:
        chosen = program or program_under_test()
        flags = (f"--initial-cluster-token={token}", *flags)
        super().__init__(size, directory, program=chosen, flags=flags, links=False)

    def new_member(self) -> int:
        """Allocate a new member and return its number, without adding it to the member list."""
        self.members.append(self._member(len(self.members)))
        return len(self.members) - 1

    def launch(self, number: int, *more_flags: str) -> None:
        """Start a member and return at once; `more_flags` come last, so they win."""
        self.members[number].start([*self.command(number), *more_flags])

    def rss_kib(self, number: int) -> int:
        """Resident memory of a member in KiB."""
        process = self.members[number].process
        assert process is not None
        out = subprocess.run(
            ["ps", "-o", "rss=", "-p", str(process.pid)], capture_output=True, text=True, check=True
        )
        return int(out.stdout)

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
