"""Faults that leave a follower so far behind that it needs a snapshot."""

import contextlib
import re
import time
from collections.abc import Callable
from random import Random
from typing import Final

import grpc

from jepsen.client import PIPELINE
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.members import probes
from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.nemesis import tuning
from kvstore.nemesis.faults import changes
from kvstore.nemesis.faults.base import Done, Resource, fewer_than_three, starter
from kvstore.nemesis.faults.links import LinkFault, cut
from kvstore.pb import rpc_pb2

CUT_OFF_S: Final = 7.0
"""How long the follower is isolated. It exceeds the request timeout, so clients see timeouts."""
RETENTION_TIMEOUTS: Final = 3
"""A leader keeps its log for a silent follower for two election timeouts. One more is a margin."""
COMMIT_S: Final = 0.3
"""How long to wait for a member to commit its applied entries to the backend."""
INSTALL_S: Final = 0.03
"""Mean time from the first byte of a snapshot to the kill."""
POLL_S: Final = 0.1
FLOOD_S: Final = 60.0
RECEIPT_S: Final = 10.0
MAX_ENTRIES: Final = 20_000
_ETCD_DEFAULTS: Final = {
    "snapshot-count": 100_000,
    "snapshot-catchup-entries": 5_000,
    "election-timeout": 1_000,
}
_RECEIVED: Final = re.compile(rb"^etcd_network_snapshot_receive_success\S* (\S+)", re.MULTILINE)


def setting(cluster: Cluster, name: str) -> int:
    text = tuning.setting(name, cluster.flags) or ""
    return int(text) if text.isdigit() else _ETCD_DEFAULTS[name]


def kept_entries(cluster: Cluster) -> int:
    """Return how many entries a member's log holds at most."""
    return setting(cluster, "snapshot-count") + setting(cluster, "snapshot-catchup-entries")


def retention_s(cluster: Cluster) -> float:
    """Return a time after which no leader keeps its log for a silent follower."""
    return RETENTION_TIMEOUTS * setting(cluster, "election-timeout") / 1000


def snapshots_received(cluster: Cluster, member: int) -> float:
    """Return how many snapshots a member has received since its start."""
    return sum(map(float, _RECEIVED.findall(probes.metrics(cluster, member))))


class _Lag(LinkFault):
    """Cuts a follower off from its peers. Its clients and their watches stay."""

    takes_long = True
    may_miss = True  # etcd keeps its whole log for 30 s after it has sent a snapshot
    length = 0.0
    _resources = Resource.ALL

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        if kept_entries(cluster) > MAX_ENTRIES:
            return "it needs a lower --snapshot-count"
        return fewer_than_three(cluster) or super().available(cluster)

    def change(self) -> Done:
        self._leader = self.leader()
        self.victim = self.random.choice([i for i in self.up() if i != self._leader])
        self._received = snapshots_received(self.cluster, self.victim)
        self.set_links(self.around(self.victim), cut)
        self._began = time.monotonic()
        return self.hits(self.victim)

    def leave_behind(self, done: Done, cut_off_s: float = 0.0) -> None:
        """Write until the leader has compacted its log past the follower, then heal the links."""
        target_index = self._last_index() + kept_entries(self.cluster) + PIPELINE
        while self._last_index() < target_index and time.monotonic() < self._began + FLOOD_S:
            self._write(PIPELINE)
            if self.stopped():
                break
        heal_at = self._began + max(cut_off_s, retention_s(self.cluster))
        while time.monotonic() < heal_at and not self.stopped():
            time.sleep(POLL_S)
        self._write(1)  # only a commit compacts the log
        time.sleep(COMMIT_S)
        assert self.cluster.links is not None
        for member, dialer in self.around(self.victim):  # or buffered entries would still arrive
            self.cluster.links.reset(member, dialer)
        LinkFault.end(self, done)

    def _write(self, count: int) -> None:
        put = starter(self.cluster, self._leader, "KV/Put", RECEIPT_S)
        for call in [put(rpc_pb2.PutRequest(key=b"chaos/flood")) for _ in range(count)]:
            call.exception()

    def _last_index(self) -> int:
        return int(self.cluster.status(self._leader, FLOOD_S).raftIndex)

    def has_snapshot(self) -> bool:
        return snapshots_received(self.cluster, self.victim) > self._received


class LagFollower(_Lag):
    """Cut a follower off until it needs a snapshot, and change the membership meanwhile."""

    name = "lag-follower"

    def __init__(self, cluster: Cluster, random: Random) -> None:
        super().__init__(cluster, random)
        # Usually forbid compactions, which would cancel the watches that must survive a snapshot.
        self._needs_history = random.random() < 0.75

    def end(self, done: Done) -> None:
        learner = changes.spare_member(self.cluster)
        url = self.cluster.members[learner].peer_url
        with contextlib.suppress(grpc.RpcError):  # --strict-reconfig-check refuses this
            addition = rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True)
            self.cluster.admin.call(self._leader, "Cluster/MemberAdd", addition, RECEIPT_S)
        self.leave_behind(done, CUT_OFF_S)
        done.effect = int(_becomes_true(self.has_snapshot))
        changes.await_service(self.cluster)
        changes.unlist(self.cluster, learner)


class KillInSnapshot(_Lag):
    """SIGKILL a follower while it receives or installs a snapshot, then start it."""

    name = "kill-in-snapshot"
    ends_members = True

    def end(self, done: Done) -> None:
        folder = self.cluster.members[self.victim].data_dir / "member" / "snap"
        time.sleep(COMMIT_S)  # let the follower store what it received before the cut
        before = set(folder.glob("*"))
        self.leave_behind(done)
        done.effect = int(_becomes_true(lambda: bool(set(folder.glob("*")) - before), poll_s=0.001))
        time.sleep(self.random.expovariate(1 / INSTALL_S))
        self.cluster.kill(self.victim)
        self.start_ended(self.victim)


class DefragmentInSnapshot(_Lag):
    """Defragment a follower repeatedly while it receives a snapshot, then kill and restart it."""

    name = "defragment-in-snapshot"
    ends_members = True

    def end(self, done: Done) -> None:
        request = rpc_pb2.DefragmentRequest()

        def has_caught_up() -> bool:
            with contextlib.suppress(grpc.RpcError):
                self.cluster.admin.call(self.victim, "Maintenance/Defragment", request, RECEIPT_S)
                return bool(self.cluster.status(self.victim).header.revision >= target_revision)
            return not self.cluster.members[self.victim].running

        target_revision = self.cluster.status(self._leader, RECEIPT_S).header.revision + PIPELINE
        self.leave_behind(done)
        done.effect = int(_becomes_true(has_caught_up, poll_s=0.0) and self.has_snapshot())
        self.serves_or_ends(self.victim, RECEIPT_S)
        time.sleep(COMMIT_S)
        self.cluster.kill(self.victim)  # only a restart reveals damage in the member's files
        self.start_ended(self.victim)


def _becomes_true(condition: Callable[[], bool], poll_s: float = POLL_S) -> bool:
    with contextlib.suppress(NotInTime):
        return wait_until(condition, RECEIPT_S, "a snapshot arrives", poll_s)
    return False
