"""Faults that depose a leader without its knowledge."""

import contextlib
import time
from functools import partial
from itertools import permutations
from typing import Final

import grpc

from kvstore.cluster.faults.injection import Injection
from kvstore.cluster.faults.links import cut_link
from kvstore.cluster.members import probes
from kvstore.cluster.members.requests import starter
from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.cluster.proxies.links.proxy import Link
from kvstore.nemesis.faults import shim, syncs
from kvstore.nemesis.faults.links import slow
from kvstore.nemesis.kind import Requires, Resource, cannot_delay, server_fault
from kvstore.nemesis.real_scene import (
    LEADER_S,
    RECOVERY_S,
    RealScene,
)
from kvstore.nemesis.scene import Script, Wait
from kvstore.pb import rpc_pb2

STALLED_S: Final = 5.0
"""How long the leader stalls. It exceeds the workloads' TTLs, so leases expire on its clock."""
ELECTION_S: Final = 1.2
LEADERS: Final = 4
VOTE_DELAY_S: Final = 0.04
STEP_S: Final = (0.05, 0.3)
"""Shortest and longest time between two steps of wake-leader."""
REELECTED_SHARE: Final = 0.5
_KEY: Final = b"chaos/wake-leader"
_deposes = partial(
    server_fault, Resource.PROCESSES | Resource.PEER_LINKS, requires=Requires.LINKS, min_members=3
)


def _is_replaced(scene: RealScene, leader: int, timeout_s: float) -> bool:
    """Return whether another member becomes leader within `timeout_s`."""
    others = scene.up(without=leader)
    with contextlib.suppress(NotInTime):
        return wait_until(
            lambda: any(probes.claims_to_lead(scene.cluster, i) for i in others),
            timeout_s,
            "another member leads",
        )
    return False


@_deposes(takes_long=True, length=0, prepare=shim.install, lacks=syncs.unchangeable)
def stall_leader(scene: RealScene) -> Script:
    """Block the leader's fsyncs for longer than the lease TTLs, while another member takes over."""
    leader = scene.pick_leader()
    ends_at = time.monotonic() + STALLED_S
    stalled = syncs.change(scene, leader, syncs.STALL_S)
    yield (injection := scene.counted())
    if not _is_replaced(scene, leader, ELECTION_S):  # it may still send heartbeats
        partition = scene.links(scene.around(leader), cut_link)
        _is_replaced(scene, leader, LEADER_S)
        partition.heal()
        injection.detail = "cut off for an election"
    yield Wait(ends_at - time.monotonic())
    injection.count = stalled.mend()


@_deposes()
def wake_leader(scene: RealScene) -> Script:
    """Pause the leader until it is replaced. Then read from it, and heal its links one by one."""
    cluster = scene.cluster
    random = scene.random
    if random.random() < REELECTED_SHARE:
        _reelect(scene, scene.leader())
    leader = scene.pick_leader()
    begin_read = starter(cluster, leader, "KV/Range", LEADER_S)
    pairs = sorted(scene.around(leader))
    delays = []
    if not cannot_delay(cluster):  # so that messages are in flight at the pause
        delays.append(scene.links(random.sample(pairs, random.randint(1, len(pairs))), slow))
    yield Wait(random.uniform(*STEP_S))
    cuts = [scene.links([pair], cut_link) for pair in pairs]
    pause = cluster.pause(leader)
    _is_replaced(scene, leader, LEADER_S)
    yield scene.together([*delays, *cuts])
    written = _write(scene, random.choice([i for i in cluster.numbers if i != leader]))
    read = begin_read(rpc_pb2.RangeRequest(key=_KEY))
    scene.together([*delays, pause]).heal()
    for cut in random.sample(cuts, len(cuts)):
        yield Wait(random.uniform(*STEP_S))
        cut.heal()
    if read.exception() or not written:
        return
    scene.checked = 1
    if not any(kv.mod_revision >= written for kv in read.result().kvs):
        name = cluster.members[leader].name
        text = f"the deposed leader {name} missed the acknowledged write of revision {written}"
        scene.found("stale read", text)


def _reelect(scene: RealScene, leader: int) -> None:
    """Move the leadership away and back, so that state of an earlier term can be left over."""
    other = scene.random.choice([i for i in scene.cluster.numbers if i != leader])
    if scene.move_leader(leader, other):
        scene.move_leader(other, leader)


def _write(scene: RealScene, number: int) -> int:
    """Return the revision of a write through a member, or 0 if it has failed."""
    with contextlib.suppress(grpc.RpcError, NotInTime):
        request = rpc_pb2.PutRequest(key=_KEY)
        return int(scene.cluster.admin.call(number, "KV/Put", request, LEADER_S).header.revision)
    return 0


@_deposes(takes_long=True, length=0)
def unseat_leaders(scene: RealScene) -> Script:
    """Isolate each new leader in turn. The other members must elect a leader and keep serving."""
    cluster = scene.cluster
    leader = scene.pick_leader()
    changes: list[Injection] = []
    yield scene.together(changes)
    for _ in range(LEADERS):
        others = scene.up(without=leader)
        changes.append(scene.links(scene.around(leader), cut_link))
        scene.together(changes[:-1]).heal()
        is_replaced = False
        # Slow links cause split votes, and a leader can be deposed before its first commit.
        if scene.random.random() < 0.5 and not cannot_delay(cluster):
            changes.append(scene.links(permutations(others, 2), _delay))
            is_replaced = _is_replaced(scene, leader, LEADER_S)
            if not is_replaced:
                changes[-1].heal()
        try:
            if not is_replaced:
                cluster.wait_ready(*others, timeout_s=RECOVERY_S)
        except NotInTime as error:
            text = f"while only {cluster.members[leader].name} was cut off, {error}"
            scene.found("a majority does not serve", text)
            break
        leader = next((i for i in others if probes.claims_to_lead(cluster, i)), leader)


def _delay(link: Link) -> None:
    link.delay_s = link.jitter_s = VOTE_DELAY_S
