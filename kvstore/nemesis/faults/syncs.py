"""Delay a running member's syncs, or make them fail.

The library of `shim` does that if the server calls it; otherwise strace does, for any program.
"""

import contextlib
import shutil
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import grpc

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.nemesis.faults import shim, strace
from kvstore.nemesis.real_scene import RealScene
from kvstore.pb import rpc_pb2
from kvstore.system import needs_linux, procfs

STALL_S: Final = 1000.0
"""An fsync delay so long that the fsync blocks until the fault ends."""
_ATTACH_S: Final = 10.0


def unchangeable(cluster: Cluster) -> str:
    """Return why the members' syncs cannot be changed, or "" if they can."""
    if why := needs_linux("changing a member's syncs"):
        return why
    if not (why := shim.missing(cluster)):
        return ""
    if not shutil.which("strace"):
        return f"{why}, and there is no strace"
    return "" if _strace_works(cluster) else f"{why}, and strace cannot change them"


def change(scene: RealScene, number: int, delay_s: float, *, log_alone: bool = False) -> Syncs:
    """Change a member's syncs until they are mended, at the latest when the script ends."""
    syncs = Syncs(scene.cluster, number, delay_s, log_alone)
    scene.cleanup.callback(syncs.mend)
    return syncs


def _strace_works(cluster: Cluster) -> bool:
    """Try strace on a member: many systems forbid attaching, and a server may not sync at all."""
    number = cluster.numbers[0]
    request = rpc_pb2.LeaseRevokeRequest(ID=0)

    def is_hit() -> bool:
        with contextlib.suppress(grpc.RpcError):  # the request forces a sync, and changes no data
            cluster.admin.call(number, "Lease/LeaseRevoke", request, _ATTACH_S)
        return syncs.hits > 0

    with contextlib.suppress(NotInTime, RuntimeError), ExitStack() as stack:
        syncs = Syncs(cluster, number, delay_s=0.001, log_alone=False)
        stack.callback(syncs.mend)
        return any(is_hit() for _ in range(20))
    return False


class Syncs:
    """Delays one member's syncs, or makes them fail with EIO if the delay is 0.

    Attributes:
        log_alone: only syncs of the log fail (strace cannot distinguish them).
    """

    def __init__(self, cluster: Cluster, number: int, delay_s: float, log_alone: bool) -> None:
        member = cluster.members[number]
        self._shim = shim.Shim(member) if not shim.missing(cluster) else None
        self.log_alone = log_alone and self._shim is not None
        if self._shim is not None:
            self._before = self._shim.sync_hits
            self._shim.syncs(fail=not delay_s, log_alone=log_alone, delay_s=delay_s)
            return
        assert member.process is not None
        self._trace = member.log_path.with_suffix(".strace")
        self._trace.unlink(missing_ok=True)
        change = f"delay_enter={delay_s * 1e6:.0f}" if delay_s else "error=EIO"
        self._strace = subprocess.Popen(
            strace.tracer(member.process.pid, change, self._trace),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        pid = member.process.pid

        def attached() -> bool:  # also true if a failed sync has already ended the member
            if self._strace.poll() and member.running:
                raise RuntimeError(f"strace could not attach to {member.name}")
            return not member.running or procfs.is_traced(pid)

        try:
            wait_until(attached, _ATTACH_S, "strace is attached")
        except NotInTime:
            self.mend()
            raise

    @property
    def hits(self) -> int:
        if self._shim is not None:
            return self._shim.sync_hits - self._before
        return _read(self._trace).count("sync(")

    def mend(self) -> int:
        """Let the syncs work again, and return how many were hit. It may be called again."""
        if self._shim is None:
            self._detach()
        else:
            self._shim.syncs()
        return self.hits

    def _detach(self) -> None:
        self._strace.send_signal(signal.SIGINT)  # strace detaches from the member
        try:
            self._strace.wait(_ATTACH_S)
        except subprocess.TimeoutExpired:
            self._strace.kill()  # the kernel detaches a dead tracer
            self._strace.wait()


def _read(path: Path) -> str:
    with contextlib.suppress(OSError):
        return path.read_text(errors="replace")
    return ""
