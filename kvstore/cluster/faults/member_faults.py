"""Faults on the members' processes, and the healing of all faults."""

from __future__ import annotations

import contextlib
import signal
import socket
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import grpc

from kvstore.client import Rpcs
from kvstore.client.timeouts import CallTimeout
from kvstore.cluster.credentials.rpc_errors import needs_login
from kvstore.cluster.faults.injection import FaultMissed, Injection, Target
from kvstore.cluster.members import probes
from kvstore.cluster.processes.launch import (
    DETACHED_ADVICE,
    PROGRAM,
    START_S,
    Member,
    wait_until,
)
from kvstore.pb import rpc_pb2
from kvstore.system.clock import monotonic

if TYPE_CHECKING:
    from kvstore.cluster.cluster import Cluster

_PROBE_S: Final = 0.25
_SIGNAL_S: Final = 2.0
"""Time for a signal to take effect. Until one thread handles it, the other threads still serve."""


def kill(self: Cluster, *numbers: Target) -> Injection:
    """Kill members with SIGKILL. Healing starts them again.

    Args:
        numbers: one or more members.

    Without arguments, the method kills all members. It returns once the processes have ended.
    Raises FaultMissed if the cluster's `program` is a wrapper script, and the server that the
    script started survives the kill.
    """
    chosen = list(dict.fromkeys(self.resolve(*numbers) or range(len(self.members))))
    killed = {i: self.members[i].process for i in chosen if self.members[i].running}

    def down() -> list[int]:
        return [i for i in self.numbers if i in killed and self.members[i].process is killed[i]]

    injection = self._injections.add(
        "kill",
        list(killed) or chosen,
        unit="member",
        hits=lambda: len(killed),
        undo=lambda: start_again(self, down()),
        lasts=lambda: bool(down()),
    )
    kill_together([self.members[number] for number in chosen])
    for number in killed:
        require_silence(self, number, "SIGKILL")
    return injection


def restart(self: Cluster, *numbers: Target) -> Injection:
    """Stop members with SIGTERM, and start them again. Members that are down are just started.

    Args:
        numbers: one or more members.

    Without arguments, the method restarts all members. It waits until the restarted members serve
    requests. If a link fault is active, or another member is down or paused, the method waits only
    until the restarted members' ports are open. Raises NotInTime if the wait times out, and
    MemberEnded if a member exits after its restart.
    """
    chosen = list(dict.fromkeys(self.resolve(*numbers) or self.numbers))
    injection = self._injections.add("restart", chosen, unit="member", hits=lambda: len(chosen))
    for number in chosen:
        if self.members[number].running:
            if not self.members[number].active:
                self.resume(number)
            self.stop(number)
            require_silence(self, number, "SIGTERM")
    start_again(self, chosen)
    return injection


def pause(self: Cluster, number: Target) -> Injection:
    """Freeze a member with SIGSTOP: it keeps its sockets but answers nothing.

    Args:
        number: the member.

    Raises RuntimeError if the member is down. Raises FaultMissed if the cluster's `program` is a
    wrapper script, and the server that the script started keeps responding.
    """
    [chosen] = self.resolve(number)
    member = self.members[chosen]
    process = member.process

    def paused() -> bool:
        return member.process is process and member.running and not member.active

    def resume() -> None:
        if paused():
            member.signal(signal.SIGCONT)

    # An earlier pause that `resume` ended must not count as active again.
    self._injections.heal(lambda each: each.name == "pause" and not each.active)
    member.signal(signal.SIGSTOP)
    try:
        require_silence(self, chosen, "SIGSTOP")
    except FaultMissed:
        resume()
        raise
    return self._injections.add(
        "pause", [chosen], unit="member", hits=lambda: 1, undo=resume, lasts=paused
    )


def heal(self: Cluster, *, members: bool = False) -> None:
    """End all faults. Killed and paused members come back only with ``members=True``."""
    self._begin("heal")
    self._injections.heal(lambda fault: fault.name not in ("kill", "pause", "nospace"))
    if self.links is not None:
        self.links.heal()  # a test may have changed the links directly
    if members:
        for number in self.numbers:
            if self.members[number].running:  # it may have been paused from outside
                self.resume(number)
        start_again(self, [i for i in self.numbers if not self.members[i].running])
    # Last, because disarming the alarm needs a majority.
    self._injections.heal(lambda fault: fault.name == "nospace" or not fault.active)


def kill_together(members: Sequence[Member]) -> None:
    """Send SIGKILL to all members first, then wait until all have ended."""
    for member in members:
        with contextlib.suppress(RuntimeError):  # it has ended, perhaps just now
            member.signal(signal.SIGKILL)
    for member in members:
        if member.process is not None:
            member.wait_exit()


def start_again(cluster: Cluster, numbers: Sequence[int]) -> None:
    """Start members, and wait until they serve. Under other faults, wait only until they listen."""
    if not numbers:
        return
    cluster.start(*numbers, wait=False)
    link_faults = cluster._link_faults.any() or (cluster.links is not None and cluster.links.cuts())
    if not link_faults and all(cluster.members[i].active for i in cluster.numbers):
        cluster.wait_ready(*numbers)
        return
    for number in numbers:
        what = f"{cluster.members[number].name} listens"
        wait_until(partial(_listens, cluster, number), START_S, what)


def require_silence(cluster: Cluster, number: int, after: str) -> None:
    """Raise FaultMissed if a member still answers after a signal, which only its wrapper got."""
    member = cluster.members[number]
    if (member.program or cluster.program) == PROGRAM:
        return
    call = Rpcs(cluster.channel(number))["Maintenance/Status"]
    deadline = monotonic() + _SIGNAL_S
    while monotonic() < deadline:
        try:
            call(
                rpc_pb2.StatusRequest(),
                timeout=CallTimeout(_PROBE_S if member.running else probes.PROBE_TIMEOUT_S),
            )
        except grpc.RpcError as error:
            if not needs_login(error):
                return
    raise FaultMissed(
        f"{member.name} still answers on {member.own_endpoint} after {after}: {DETACHED_ADVICE}"
    )


def _listens(cluster: Cluster, number: int) -> bool:
    member = cluster.members[number]
    if not member.running:
        return probes.serves(cluster, number)  # raises MemberEnded
    with socket.socket() as probe:
        probe.settimeout(_PROBE_S)
        return probe.connect_ex((member.place.host, member.place.client_port)) == 0
