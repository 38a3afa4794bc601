"""All faults on real processes, by name, in the order of ``--help``.

A fault that lacks a privilege or tool is left out, and the run prints why.
"""

from collections import ChainMap
from collections.abc import Iterable, Mapping
from typing import Any

from jepsen.chaos.faults import (
    apiserver,
    catalogue,
    clients,
    clocks,
    copies,
    damage,
    disks,
    links,
    maintenance,
    members,
    processes,
    snapshots,
)
from jepsen.chaos.faults.base import Done, Fault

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
        members.AddMember,
        members.RemoveMember,
        members.ReplaceMember,
        maintenance.MoveLeader,
        maintenance.Compact,
        maintenance.Defragment,
        snapshots.SnapshotRestore,
    )
}
"""The default mix for the built-in workloads. It has no faults on calls, whose proxy would stand
between the workloads and the HTTP/2 server that they test."""

_FOR_PROGRAMS = (
    catalogue.Restart,
    catalogue.Partition,
    catalogue.Cut,
    catalogue.Slow,
    catalogue.LoseAnswer,
    catalogue.Fail,
    catalogue.Delay,
    catalogue.SilenceWatch,
    catalogue.CompactWatch,
    catalogue.ExpireLease,
    catalogue.ExpireTokens,
    catalogue.NoSpace,
)
_ON_REQUEST = (catalogue.Rollback, members.Rejoin, apiserver.RestartApiserver)
_ON_COPIES = (copies.PauseCopy, copies.PauseHolder, copies.KillCopy)
PROGRAM_MIX = ("kill", "pause", *(kind.name for kind in _FOR_PROGRAMS))
"""The default mix for a command: the whole catalogue except rollback, which discards data."""
KUBERNETES_MIX = (
    *("kill-leader", "pause", "partition", "slow", "lose-answer", "fail", "delay"),
    *("silence-watch", "compact-watch", apiserver.RestartApiserver.name),
)
"""The default mix with ``--kubernetes``: what a client of kube-apiserver can feel."""

ALL_FAULTS: Mapping[str, type[Fault]] = ChainMap(
    FAULTS, {kind.name: kind for kind in (*_FOR_PROGRAMS, *_ON_REQUEST, *_ON_COPIES)}
)
"""Includes faults that a caller adds to `FAULTS`."""


def cluster_options(kinds: Iterable[type[Fault]]) -> dict[str, Any]:
    """Return the arguments of `Cluster` that add the proxies for these faults."""
    needs = {"client_links": clients.ClientFault, "call_faults": catalogue.CallFault}
    return {name: True for kind in kinds for name, base in needs.items() if issubclass(kind, base)}


__all__ = ["ALL_FAULTS", "FAULTS", "PROGRAM_MIX", "Done", "Fault", "cluster_options"]
