"""Faults that leave a member so far behind that it needs a snapshot."""

import contextlib
import re
import time
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import grpc
from google.protobuf.message import Message

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.members import probes
from kvstore.cluster.members.requests import flood
from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.nemesis import tuning
from kvstore.nemesis.faults import changes
from kvstore.nemesis.faults.links import NO_CHANGE, cut_off, drop_buffered
from kvstore.nemesis.kind import Mix, Requires, Resource, server_fault
from kvstore.nemesis.real_scene import (
    RealScene,
)
from kvstore.nemesis.scene import Counted, Script, Wait
from kvstore.pb import rpc_pb2

CUT_OFF_S: Final = 7.0
"""How long the follower is isolated. It exceeds the request timeout, so clients see timeouts."""
RETENTION_TIMEOUTS: Final = 3
"""A leader keeps its log for a silent follower for two election timeouts. One more is a margin."""
COMMIT_S: Final = 0.3
"""How long to wait for a member to commit its applied entries to the backend."""
POLL_S: Final = 0.1
FILE_POLL_S: Final = 0.001
FLOOD_S: Final = 60.0
CALL_S: Final = 10.0
BATCH: Final = 256
MAX_ENTRIES: Final = 20_000
_ETCD_DEFAULTS: Final = {
    "snapshot-count": 100_000,
    "snapshot-catchup-entries": 5_000,
    "election-timeout": 1_000,
}
_RECEIVED: Final = re.compile(rb"^etcd_network_snapshot_receive_success\S* (\S+)", re.MULTILINE)


class _Mode(NamedTuple):
    """What differs between a store under load and the small store of an episode.

    Attributes:
        rpc, filler: the request that fills the log.
        surplus: how many more entries to write than a log keeps. At rest there are none, so that
            the snapshot's index lies among the uncommitted entries of a leader that was cut off.
        receipt_s: how long to wait for a snapshot. The leader may have the entries, and send none.
        install_s: the mean time from the first byte of a snapshot to the kill.
    """

    rpc: str
    filler: Message
    surplus: int
    receipt_s: float
    install_s: float


_UNDER_LOAD: Final = _Mode("KV/Put", rpc_pb2.PutRequest(key=b"chaos/flood"), BATCH, 10.0, 0.03)
_AT_REST: Final = _Mode("Maintenance/Alarm", NO_CHANGE, 0, 3.0, 0.01)


def _mode(scene: RealScene) -> _Mode:
    return _AT_REST if scene.is_at_rest else _UNDER_LOAD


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


def _keeps_too_much(cluster: Cluster) -> str:
    return "it needs a lower --snapshot-count" if kept_entries(cluster) > MAX_ENTRIES else ""


_lagging = partial(
    server_fault,
    Resource.ALL,
    length=0,
    takes_long=True,
    may_miss=True,  # etcd keeps its whole log for 30 s after it has sent a snapshot
    requires=Requires.LINKS,
    min_members=3,
    lacks=_keeps_too_much,
)


class _Laggard:
    """A member that has just been cut off or killed. It is a follower, except in some episodes."""

    def __init__(self, scene: RealScene, *, is_killed: bool = False) -> None:
        self._scene = scene
        self._first_leader = scene.leader()
        self.number = scene.pick(scene.up(without=self._first_leader))
        self._received = 0.0 if is_killed else snapshots_received(scene.cluster, self.number)
        self._fault = scene.cluster.kill(self.number) if is_killed else cut_off(scene, self.number)
        self._began = time.monotonic()

    def leader(self) -> int:
        """Return the others' leader, which is a new one if the laggard itself has led."""
        return self._scene.leader() if self.number == self._first_leader else self._first_leader

    def outlast_the_log(self, at_least_s: float = 0.0) -> Script:
        """Write until the leader has compacted its log past the laggard's."""
        cluster = self._scene.cluster
        self._write(kept_entries(cluster) + _mode(self._scene).surplus)
        yield Wait(self._began + max(at_least_s, retention_s(cluster)) - time.monotonic())
        self._write(setting(cluster, "snapshot-count") + 1)  # until the leader's next snapshot
        yield Wait(COMMIT_S)  # only a commit compacts the log

    def _write(self, count: int) -> None:
        scene = self._scene
        mode = _mode(scene)
        leader = self.leader()
        deadline = time.monotonic() + FLOOD_S
        for done in range(0, count, BATCH):
            if scene.stopped() or time.monotonic() > deadline:
                return
            flood(scene.cluster, leader, mode.rpc, [mode.filler] * min(BATCH, count - done), CALL_S)

    def reconnect(self) -> None:
        drop_buffered(self._scene, self.number)
        self._fault.heal()

    def has_snapshot(self) -> bool:
        return snapshots_received(self._scene.cluster, self.number) > self._received

    def count_snapshot(self, injection: Counted) -> None:
        if _becomes_true(self._scene, self.has_snapshot, POLL_S):
            injection.count = 1
            injection.detail = "it gets a snapshot"


@_lagging(
    mixes=Mix.NONE, requires=Requires.NOTHING, ends_members=True, method=Cluster.lag, as_root=True
)
def lag(scene: RealScene) -> Script:
    """Kill a follower, and start it once it needs a snapshot."""
    laggard = _Laggard(scene, is_killed=True)
    yield (injection := scene.counted())
    yield from laggard.outlast_the_log()
    scene.start_ended(laggard.number)
    laggard.count_snapshot(injection)


# Usually forbid compactions, which would cancel the watches that must survive a snapshot.
@_lagging(needs_history=0.75)
def lag_follower(scene: RealScene) -> Script:
    """Cut a follower off until it needs a snapshot, and change the membership meanwhile."""
    laggard = _Laggard(scene)
    yield (injection := scene.counted())
    # At rest, the caller's own requests change the membership, and no client waits for timeouts.
    learner = None if scene.is_at_rest else _add_learner(scene, laggard.leader())
    yield from laggard.outlast_the_log(0.0 if scene.is_at_rest else CUT_OFF_S)
    laggard.reconnect()
    laggard.count_snapshot(injection)
    if learner is not None:
        changes.await_service(scene.cluster)
        changes.unlist(scene.cluster, learner)


def _add_learner(scene: RealScene, leader: int) -> int:
    """Try to add a learner that never starts. --strict-reconfig-check refuses that."""
    learner = changes.spare_member(scene.cluster)
    url = scene.cluster.members[learner].peer_url
    scene.try_call(
        leader, "Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True)
    )
    return learner


@_lagging(ends_members=True)
def kill_in_snapshot(scene: RealScene) -> Script:
    """SIGKILL a follower while it receives or installs a snapshot, then start it."""
    laggard = _Laggard(scene)
    yield (injection := scene.counted())
    yield from laggard.outlast_the_log()
    folder = scene.cluster.members[laggard.number].data_dir / "member" / "snap"
    files = set(folder.glob("*"))
    laggard.reconnect()
    if _becomes_true(scene, lambda: not files.issuperset(folder.glob("*")), FILE_POLL_S):
        injection.count = 1
    time.sleep(scene.random.expovariate(1 / _mode(scene).install_s))
    scene.cluster.kill(laggard.number)
    scene.start_ended(laggard.number)


@_lagging(ends_members=True)
def defragment_in_snapshot(scene: RealScene) -> Script:
    """Defragment a follower repeatedly while it receives a snapshot, then kill and restart it."""
    cluster = scene.cluster
    laggard = _Laggard(scene)
    victim = laggard.number
    yield (injection := scene.counted())
    # It has caught up once it has some of the writes that fill the log.
    target_revision = cluster.status(laggard.leader(), CALL_S).header.revision + BATCH

    def has_caught_up() -> bool:
        with contextlib.suppress(grpc.RpcError):
            cluster.admin.call(
                victim, "Maintenance/Defragment", rpc_pb2.DefragmentRequest(), CALL_S
            )
            return bool(cluster.status(victim).header.revision >= target_revision)
        return not cluster.members[victim].running

    yield from laggard.outlast_the_log()
    laggard.reconnect()
    if _becomes_true(scene, has_caught_up, 0.0) and laggard.has_snapshot():
        injection.count = 1
    scene.serves_or_ends(victim, CALL_S)
    time.sleep(COMMIT_S)
    cluster.kill(victim)  # only a restart reveals damage in the member's files
    scene.start_ended(victim)


def _becomes_true(scene: RealScene, condition: Callable[[], bool], poll_s: float) -> bool:
    with contextlib.suppress(NotInTime):
        return wait_until(condition, _mode(scene).receipt_s, "a snapshot arrives", poll_s)
    return False
