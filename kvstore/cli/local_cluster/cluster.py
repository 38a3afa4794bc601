"""The `Cluster` of ``kvstore local``, whose data outlives it.

Users change its membership with etcdctl, so it learns from the members' data and logs who has to
join and who was removed.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import sys
import threading
from collections import deque
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from kvstore.cli.local_cluster.errors import LocalError
from kvstore.cli.local_cluster.layout import HOST, LocalLayout
from kvstore.system.ports import has_listener
from kvstore.testing.access.certs import Folder
from kvstore.testing.clusters.cluster import Cluster
from kvstore.testing.faults.injection import Target
from kvstore.testing.launch.processes import START_S, Member, NotInTime, wait_until

SERVED_FILE: Final = "served"
"""File in the data directory that is there once the cluster has served. From then on, a member
without data joins the others. It must never begin a cluster of its own."""
PORT_S: Final = 20.0
"""Time for a member to open its peer port, seconds: it loads its data first."""
LAST_LINES: Final = 20
"""Log lines in which a member that ends may have said that it was removed."""
_REMOVED: Final = "permanently removed"


def has_data(member: Member) -> bool:
    """Return whether it has been a member before."""
    return (member.data_dir / "member" / "wal").exists()


def check_log_is_inside(member: Member) -> None:
    """Raise LocalError for a member that has inherited ``ETCD_WAL_DIR``, as they did up to 0.6.0.

    The user has to bring the log, because the variable may now name that of a real server.
    """
    outside, root = os.environ.get("ETCD_WAL_DIR"), member.data_dir / "member"
    if outside and (root / "snap" / "db").exists() and not has_data(member):
        copy = shlex.join(["cp", "-R", outside, str(root / "wal")])
        raise LocalError(
            f"{member.name} has data but no log, and members ignore ETCD_WAL_DIR. If its log is"
            f" there, run `{copy}`. Otherwise, unset the variable"
        )


class LocalCluster(Cluster):
    """Members on fixed client ports. With `faults`, proxies stand in front of all ports.

    Attributes:
        busy: held while members are being stopped or started on purpose.
        folder: the certificates, with TLS.
        stopping: once it is set, no member starts.
    """

    _sets_no_proxy = False  # the greeting shows what the user's shell lacks

    def __init__(
        self, ports: Sequence[int], directory: Path, folder: Folder | None, *, faults: bool
    ) -> None:
        self._new_layout = partial(LocalLayout, ports, folder)
        super().__init__(
            len(ports),
            directory,
            flags=folder.server_flags() if folder else (),
            links=faults,
            call_faults=faults,
            tls="mutual" if folder else False,
        )
        self.folder = folder
        self.busy = threading.Lock()
        self.stopping = False
        self._log_begins: dict[str, int] = {}
        for member in self.members:
            member.environment["PYTHONPATH"] = os.pathsep.join(sys.path)

    def start(self, *numbers: Target, wait: bool = True, timeout_s: float = START_S) -> None:
        """Start members, and let those without data join the others."""
        chosen = self.resolve(*numbers) or [i for i in self.numbers if not self.members[i].running]
        served = (self.directory / SERVED_FILE).exists()
        known = [m for m in self.members if served and has_data(m) and not self.was_removed(m)]
        for number in chosen:
            member = self.members[number]
            together = [*known, member] if known and not has_data(member) else []
            member.joins = ",".join(f"{m.name}={m.peer_url}" for m in together)
            member.removed = False
        for number in sorted(chosen, key=lambda i: bool(self.members[i].joins)):
            member = self.members[number]
            if member.joins:
                with contextlib.suppress(NotInTime):
                    wait_until(lambda: self.stopping or _can_be_asked(known), PORT_S, "a peer")
            if self.stopping:
                raise InterruptedError("the cluster is stopping")
            log = member.log_path
            self._log_begins[member.name] = log.stat().st_size if log.exists() else 0
            super().start(number, wait=False)
        if wait:
            self.wait_ready(*chosen, timeout_s=timeout_s)

    def last_lines(self, member: Member, count: int) -> list[str]:
        """Return the end of what a member's latest process has logged."""
        if not member.log_path.exists():
            return []
        with member.log_path.open("rb") as log:
            log.seek(self._log_begins.get(member.name, 0))
            return [line.decode(errors="replace").rstrip() for line in deque(log, count)]

    def was_removed(self, member: Member) -> bool:
        """Return whether a member has ended, in this run or an earlier one, on its removal."""
        if member.running:
            return False
        return any(_REMOVED in line for line in self.last_lines(member, LAST_LINES))


def _can_be_asked(members: Sequence[Member]) -> bool:
    """Return whether one of the members listens for peers, or none runs."""
    running = [member for member in members if member.running]
    return not running or any(has_listener(HOST, member.place.peer_port) for member in running)
