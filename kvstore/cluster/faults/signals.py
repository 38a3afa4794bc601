"""Kills members, and proves that a signal has reached them."""

import contextlib
import signal
import socket
from collections.abc import Sequence
from typing import Final

import grpc

from kvstore.client import Rpcs
from kvstore.client.timeouts import CallTimeout
from kvstore.cluster.credentials.rpc_errors import needs_login
from kvstore.cluster.faults.injection import FaultMissed
from kvstore.cluster.members import probes
from kvstore.cluster.members.view import ClusterView
from kvstore.cluster.processes.launch import (
    DETACHED_ADVICE,
    Member,
)
from kvstore.pb import rpc_pb2
from kvstore.system.clock import monotonic

_PROBE_S: Final = 0.25
_SIGNAL_S: Final = 2.0
"""Time for a signal to take effect. Until one thread handles it, the other threads still serve."""


def kill_together(members: Sequence[Member]) -> None:
    """Send SIGKILL to all members first, then wait until all have ended."""
    for member in members:
        with contextlib.suppress(RuntimeError):  # it has ended, perhaps just now
            member.signal(signal.SIGKILL)
    for member in members:
        if member.process is not None:
            member.wait_exit()


def listens(cluster: ClusterView, number: int) -> bool:
    """Return whether a member's client port is open. Raises MemberEnded."""
    member = cluster.members[number]
    probes.require_running(member)
    with socket.socket() as probe:
        probe.settimeout(_PROBE_S)
        return probe.connect_ex((member.place.host, member.place.client_port)) == 0


def require_silence(cluster: ClusterView, number: int, after: str) -> None:
    """Raise FaultMissed if a member still answers after a signal, which only its wrapper got."""
    member = cluster.members[number]
    call = Rpcs(cluster.channel(number))["Maintenance/Status"]
    # A frozen member's call can only time out, so keep it short. A dead member's fails at once.
    timeout_s = _PROBE_S if member.running else probes.PROBE_TIMEOUT_S
    deadline = monotonic() + _SIGNAL_S
    while monotonic() < deadline:
        try:
            call(rpc_pb2.StatusRequest(), timeout=CallTimeout(timeout_s))
        except grpc.RpcError as error:
            if not needs_login(error):
                return
    raise FaultMissed(
        f"{member.name} still answers on {member.own_endpoint} after {after}: {DETACHED_ADVICE}"
    )
