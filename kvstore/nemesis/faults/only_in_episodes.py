"""Restarts of the whole cluster that only episodes draw, so the catalogue does not list them.

force-new-cluster would lose the writes of concurrent clients.
"""

from functools import partial
from typing import Final

from kvstore.cluster.members import probes
from kvstore.cluster.processes.server_version import is_kvstore
from kvstore.nemesis.faults.processes import stop_gracefully
from kvstore.nemesis.kind import Mix, Resource, server_fault
from kvstore.nemesis.real_scene import RECOVERY_S, RealScene
from kvstore.nemesis.scene import Script, Wait

START_S: Final = 1.0
"""About how long a member takes to start."""
_stops_all = partial(server_fault, Resource.ALL, mixes=Mix.NONE, ends_members=True)


@_stops_all()
def interrupt_start(scene: RealScene) -> Script:
    """Kill all members. Start one alone, and stop it while it starts or waits for the others."""
    cluster = scene.cluster
    victim = scene.pick()
    is_kill = scene.random.random() < 0.3
    cluster.kill(*scene.target(*cluster.numbers))
    yield scene.counted(1, "SIGKILL" if is_kill else "SIGTERM")
    cluster.start(victim, wait=False)
    if is_kill:
        yield Wait(scene.random.uniform(0, START_S))
        cluster.kill(victim)
    else:
        probes.wait_for_ports([cluster.members[victim]], RECOVERY_S)
        yield Wait(scene.random.uniform(0, START_S / 2))
        stop_gracefully(scene, victim)
    scene.start_ended(*cluster.numbers)


@_stops_all(min_members=3)
def force_new_cluster(scene: RealScene) -> Script:
    """Go on with one member, as after the loss of a majority."""
    cluster = scene.cluster
    victim = scene.pick()
    others = [number for number in scene.target(*cluster.numbers) if number != victim]
    cluster.kill(*others)
    # After a kill, etcd may not know that its last entries are committed.
    stop_gracefully(scene, victim)
    yield scene.counted(1)
    for number in others:
        cluster.members[number].removed = True
    usual_flags = cluster.flags
    cluster.flags += ("--force-new-cluster",)
    if is_kvstore(cluster.program):  # keep the history, as etcd does
        cluster.flags += ("--bump-revision=0",)
    try:
        scene.start_ended(victim)
    finally:
        cluster.flags = usual_flags
