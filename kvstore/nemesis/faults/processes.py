"""Kill, terminate and pause members."""

import signal
from typing import Final

from kvstore.cluster.members import probes
from kvstore.cluster.processes.launch import NotInTime
from kvstore.nemesis.kind import Resource, server_fault
from kvstore.nemesis.real_scene import EXIT_S, RealScene
from kvstore.nemesis.scene import Script

GRACEFUL: Final = (0, -signal.SIGTERM)
"""Exit codes after SIGTERM. etcd cleans up and then lets the signal end it."""


_ends_members = server_fault(Resource.PROCESSES, ends_members=True)


def _kill(scene: RealScene, *victims: int) -> Script:
    yield scene.cluster.kill(*scene.target(*victims))
    scene.start_ended(*victims)


@_ends_members
def kill_leader(scene: RealScene) -> Script:
    """SIGKILL the leader, then start it."""
    yield from _kill(scene, scene.leader())


@_ends_members
def kill_majority(scene: RealScene) -> Script:
    """SIGKILL a majority at once, then start them."""
    majority = len(scene.cluster.numbers) // 2 + 1
    yield from _kill(scene, *scene.random.sample(scene.up(), majority))


@_ends_members
def kill_all(scene: RealScene) -> Script:
    """SIGKILL all members at once, then start them."""
    yield from _kill(scene, *scene.up())


@_ends_members
def terminate(scene: RealScene) -> Script:
    """SIGTERM one member, then start it, as in a rolling restart."""
    victim = scene.pick()
    stop_gracefully(scene, victim)
    yield scene.counted(1)
    scene.start_ended(victim)


def stop_gracefully(scene: RealScene, number: int) -> None:
    """SIGTERM a member, and check how it ends. Raises MemberEnded if it has crashed before."""
    member = scene.cluster.members[number]
    probes.require_running(member)
    try:
        if (code := scene.cluster.stop(number, EXIT_S)) not in GRACEFUL:
            scene.found("no graceful end", f"{member.name} ended with {code} at SIGTERM")
    except NotInTime:
        # If a wrapper script blocks signals, `kill` raises too, and the server is not blamed.
        member.kill()
        scene.found("no graceful end", f"{member.name} still ran {EXIT_S:g} s after SIGTERM")


@server_fault(Resource.PROCESSES)
def pause_leader(scene: RealScene) -> Script:
    """SIGSTOP the leader, then SIGCONT. It wakes up believing that it is still the leader."""
    yield scene.cluster.pause(scene.pick_leader())
