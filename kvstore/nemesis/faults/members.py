"""Add, remove and replace members while clients write."""

import contextlib
import time
from functools import partial
from typing import Final

import grpc

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.credentials.rpc_errors import retry
from kvstore.cluster.members import membership
from kvstore.cluster.processes.server_version import is_kvstore
from kvstore.nemesis.faults import changes, shim, syncs
from kvstore.nemesis.kind import Mix, Resource, server_fault
from kvstore.nemesis.real_scene import (
    EXIT_S,
    RealScene,
)
from kvstore.nemesis.scene import Script
from kvstore.pb import rpc_pb2

REMOVAL_TIMEOUT_S = 0.5
"""How long an operator waits for a change that has no quorum."""
JOIN_S = 4.0
"""About the time that a member needs to replace itself."""
LEARNER_SHARE: Final = 0.7
_changes_members = partial(server_fault, holds=Resource.PROCESSES, ends_members=True, min_members=3)


def _remove(scene: RealScene, number: int) -> None:
    """Remove a running member, and check that it ends by itself."""
    cluster = scene.cluster
    member = cluster.members[number]
    changes.unlist(cluster, number)
    try:
        # A removed member may stay while no voter answers, so first wait for the voters.
        cluster.wait_ready(timeout_s=membership.CHANGE_S)
        if not scene.ends(number, EXIT_S):
            text = f"{member.name} still ran {EXIT_S:g} s after its removal"
            scene.found("removed member runs on", text)
    finally:
        member.kill()


@_changes_members(min_members=1, takes_long=True)
def add_member(scene: RealScene) -> Script:
    """Add and promote a learner, and later remove it. A server test restarts a member between."""
    added = changes.spare_member(scene.cluster)
    changes.replace(scene, added, learner=True)
    scene.target(added)  # only now, so that an exit while joining is reported
    yield (injection := scene.counted(1))
    if not scene.has_program:
        witness = scene.random.choice(scene.up(without=added))
        injection.targets.append(scene.cluster.members[witness].name)
        injection.detail = f"{injection.targets[-1]} restarts"
        _check_promotion(scene, added, witness)
    _remove(scene, added)
    injection.count += 1


def _check_promotion(scene: RealScene, added: int, witness: int) -> None:
    """Check that a member still knows of a promotion after its restart."""
    cluster = scene.cluster
    voter = cluster.members[added]
    name = cluster.members[witness].name

    def check() -> None:
        request = rpc_pb2.MemberListRequest(linearizable=True)
        listed = cluster.admin.call(witness, "Cluster/MemberList", request).members
        scene.checked = 1
        if not any(voter.peer_url in m.peerURLs and not m.isLearner for m in listed):
            text = f"after a restart, {name} does not list {voter.name} as a voter"
            scene.found("promotion forgotten", text)

    cluster.kill(witness)
    cluster.start(witness, wait=False)
    changes.await_service(cluster, witness)
    changes.complete(cluster, partial(retry, check, what=f"{name} lists the members"))


@_changes_members(takes_long=True)
def remove_member(scene: RealScene) -> Script:
    """Remove a member (the leader in half of the cases), and later add a new member."""
    victim = scene.pick_leader_or_any()
    _remove(scene, victim)
    yield (injection := scene.counted(1))
    changes.replace(scene, victim)
    injection.count += 1


@_changes_members()
def replace_member(scene: RealScene) -> Script:
    """Remove a member, wipe its data, and add the member back, usually as a learner first."""
    victim = scene.pick()
    scene.cluster.kill(victim)
    learner = scene.random.random() < LEARNER_SHARE
    yield (injection := scene.counted(1, "first a learner" if learner else "a voter at once"))
    changes.replace(scene, victim, learner=learner, has_volumes=scene.random.random() < 0.5)
    injection.count += 1


@_changes_members(
    holds=Resource.PROCESSES | Resource.PEER_LINKS,
    takes_long=True,
    length=0,
    prepare=shim.install,
    lacks=syncs.unchangeable,
)
def replace_failing(scene: RealScene) -> Script:
    """Add a voter, then stall a follower's disk. Remove that follower before the new voter starts.

    The follower never returns. The other members are a quorum, so they must serve.
    """
    cluster = scene.cluster
    leader = scene.leader()
    followers = scene.up(without=leader)
    # full-disk still needs the one member that has a disk of its own.
    victim = scene.random.choice(
        [i for i in followers if cluster.members[i].data_dir.parent == cluster.directory]
    )
    new = changes.spare_member(cluster)
    victim_id = cluster.status(victim, membership.CHANGE_S).header.member_id
    changes.add(cluster, new)
    scene.target(victim)
    stalled = syncs.change(scene, victim, syncs.STALL_S)
    with contextlib.suppress(grpc.RpcError):
        removal = rpc_pb2.MemberRemoveRequest(ID=victim_id)
        cluster.admin.call(leader, "Cluster/MemberRemove", removal, REMOVAL_TIMEOUT_S)
    cluster.members[victim].removed = True
    yield (injection := scene.counted(0, f"by {cluster.members[new].name}"))
    try:
        changes.start_new(scene, new)
        changes.unlist(cluster, victim)
    finally:
        injection.count = stalled.mend()
        cluster.members[victim].kill()


def _cannot_join(cluster: Cluster) -> str:
    programs = (member.program or cluster.program for member in cluster.members)
    is_own = all(is_kvstore(tuple(program)) for program in programs)
    return "" if is_own else "only this version of kvstore has --join"


@_changes_members(holds=Resource.ALL, mixes=Mix.NONE, takes_long=True, lacks=_cannot_join)
def rejoin(scene: RealScene) -> Script:
    """Wipe a member's data and restart it with --join. Kill it once while it rejoins."""
    cluster = scene.cluster
    victim = scene.pick()
    member = cluster.members[victim]
    cluster.kill(victim)
    yield (injection := scene.counted(1))
    membership.wipe(cluster, victim)
    usual_environment = member.environment
    member.environment = usual_environment | _join_variables(cluster, victim)
    try:
        cluster.start(victim, wait=False)
        time.sleep(scene.random.uniform(0.0, JOIN_S))
        member.kill()
        cluster.start(victim, timeout_s=membership.CHANGE_S)
    finally:
        member.environment = usual_environment
    injection.count += 1


def _join_variables(cluster: Cluster, number: int) -> dict[str, str]:
    others = [cluster.members[n].own_endpoint for n in cluster.numbers if n != number]
    variables = {"ETCD_JOIN_REPLACE": "true"}
    if tls := cluster.tls:
        others = [f"https://{endpoint}" for endpoint in others]
        files = {"CACERT": tls.cacert, "CERT": tls.cert, "KEY": tls.key}
        variables |= {f"ETCD_JOIN_{name}": path for name, path in files.items() if path}
    variables["ETCD_JOIN"] = ",".join(others)
    if cluster.root_password:
        variables["ETCD_JOIN_USER"] = f"root:{cluster.root_password}"
    return variables
