"""All faults on real processes, by name, in the order of ``--help``.

A fault that lacks a privilege or tool is left out, and the run prints why.
"""

from collections import ChainMap
from collections.abc import Iterable, Mapping
from typing import Any

from kvstore.nemesis import kubernetes_kinds
from kvstore.nemesis.catalogue import defaults
from kvstore.nemesis.faults import (
    aimed,
    apiserver,
    catalogue,
    clients,
    clocks,
    damage,
    disks,
    lagging,
    leaders,
    links,
    maintenance,
    members,
    processes,
    snapshots,
)
from kvstore.nemesis.faults.base import Done, Fault
from kvstore.nemesis.kind import Mix

FAULTS: dict[str, type[Fault]] = {
    kind.name: kind
    for kind in (
        processes.KillOne,
        processes.KillLeader,
        processes.KillMajority,
        processes.KillAll,
        processes.Terminate,
        processes.Pause,
        processes.PauseLeader,
        links.PartitionHalves,
        links.IsolateLeader,
        links.PartitionOneWay,
        links.PartitionRing,
        links.PartitionBridge,
        links.SlowLinks,
        links.LossyLinks,
        links.FlappingLinks,
        links.HalfOpen,
        links.Resets,
        clients.ClientCut,
        clients.ClientMute,
        clients.ClientSlow,
        clients.ClientReset,
        clocks.WallClock,
        clocks.ClockDrift,
        disks.SlowDisk,
        disks.SlowSync,
        disks.FailingSync,
        disks.FullDisk,
        damage.TornLog,
        damage.DamagedBackend,
        damage.DamagedLog,
        members.AddMemberAndRestart,
        members.RemoveMember,
        members.ReplaceMember,
        maintenance.MoveLeader,
        maintenance.Compact,
        maintenance.Defragment,
        snapshots.SnapshotRestore,
        aimed.KillInDefragmentation,
        aimed.KillInCompaction,
        aimed.KillInChange,
        lagging.KillInSnapshot,
        lagging.DefragmentInSnapshot,
        lagging.LagFollower,
        leaders.StallLeader,
        leaders.WakeLeader,
        leaders.UnseatLeaders,
        members.ReplaceFailing,
    )
}
"""The default mix for the built-in workloads. It has no faults on calls, whose proxy would stand
between the workloads and the HTTP/2 server that they test."""
FAMILIES = ("kill-leader", "pause", "isolate-leader", "add-member", "failing-sync")
"""One fault of each family. A run that requires one repeats it if it had no effect."""
STAND_INS = {"failing-sync": ("torn-log", "slow-disk")}
"""Fault -> those of its family that need no compiler or privilege, the best first."""
IN_EVERY_RUN = (
    *FAMILIES,
    "kill-all",
    "terminate",
    "unseat-leaders",
    "slow-links",
    "kill-in-defragment",
    "kill-in-compact",
    "kill-in-change",
    "kill-in-snapshot",
    "lag-follower",
    "stall-leader",
    "wake-leader",
    "replace-failing",
)
"""The faults that every run of the default length includes. It draws others as time allows."""
HARM_A_DISK = ("full-disk", "torn-log", "damaged-backend", "damaged-log")
"""A default run includes one of these."""
RACES = ("kill-in-defragment", "kill-in-compact", "kill-in-change", "wake-leader")
"""The aimed faults that take little time. A default run repeats them, because each try hits
another moment of the work."""

PROGRAM_MIX = defaults(Mix.PROGRAM)
"""The default mix for a command: the whole catalogue except rollback, which discards data."""
IN_FRONT = tuple(kind.name for kind in kubernetes_kinds.IN_FRONT)
"""The faults between a program and kube-apiserver."""
KUBERNETES_MIX = (
    *(name for name, kind in kubernetes_kinds.KINDS.items() if kind.mixes & Mix.KUBERNETES),
    "kill-leader",
    "pause",
    "slow",
    apiserver.RestartApiserver.name,
)
"""The default mix with ``--kubernetes``: the faults that affect a client of kube-apiserver."""
ONLY_KUBERNETES: dict[str, type[Fault]] = {
    apiserver.RestartApiserver.name: apiserver.RestartApiserver,
    **{name: k for name, k in catalogue.ON_KUBERNETES.items() if name not in catalogue.SCRIPTED},
}

ALL_FAULTS: Mapping[str, type[Fault]] = ChainMap(
    FAULTS, {**catalogue.SCRIPTED, members.Rejoin.name: members.Rejoin, **ONLY_KUBERNETES}
)
"""Every fault by name. As a live view, it includes faults that a caller adds to `FAULTS`."""
FOR_PROGRAMS: Mapping[str, type[Fault]] = ChainMap(
    {members.AddMember.name: members.AddMember},
    catalogue.SCRIPTED,
    ALL_FAULTS,  # type: ignore[arg-type]
)
"""`ALL_FAULTS` for testing a program. Kill and pause are the catalogue's, as in the simulation."""
FOR_CONTROLLERS: Mapping[str, type[Fault]] = ChainMap(catalogue.ON_KUBERNETES, FOR_PROGRAMS)  # type: ignore[arg-type]
"""`FOR_PROGRAMS`, with the variants of the faults that ``--kubernetes`` uses."""


def cluster_options(kinds: Iterable[type[Fault]]) -> dict[str, Any]:
    """Return the arguments of `Cluster` that add the proxies for these faults."""
    needs = {"client_links": clients.ClientFault, "call_faults": catalogue.CallFault}
    return {name: True for kind in kinds for name, base in needs.items() if issubclass(kind, base)}


__all__ = ["ALL_FAULTS", "FAULTS", "PROGRAM_MIX", "Done", "Fault", "cluster_options"]
