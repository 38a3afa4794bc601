"""The `Cluster` of ``kvstore local``, whose data outlives it.

Users change its membership with etcdctl, so it learns from the members' data and logs who has to
join, who was removed and whose directory is damaged.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import sys
import threading
import time
from collections import deque
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from kvstore.cli.local_cluster.errors import Damaged, LocalError
from kvstore.cli.local_cluster.layout import HOST, LocalLayout, client_hosts
from kvstore.cli.local_cluster.member_data import (
    OVERWRITTEN,
    cluster_incarnation,
    has_data,
    move_aside,
    segments,
)
from kvstore.cli.local_cluster.member_flags import extended_list
from kvstore.cli.local_cluster.rescue import OpenFiles, rescued
from kvstore.system.ports import has_listener
from kvstore.testing.access.certs import Folder
from kvstore.testing.clusters.cluster import Cluster
from kvstore.testing.clusters.member_faults import kill_together
from kvstore.testing.faults.injection import Target
from kvstore.testing.launch.processes import START_S, Member, NotInTime, wait_until
from kvstore.testing.members import probes

SERVED_FILE: Final = "served"
"""File in the data directory that names the cluster incarnation that served last. Once it exists,
a member without data joins the others. It must never begin a cluster of its own."""
REVISION_FILE: Final = "revision"
"""File in the data directory with the revision at which the last run ended."""
PEER_PORT_TIMEOUT_S: Final = 20.0
"""How long to wait for a member to open its peer port, which it does after loading its data."""
LAST_LINES: Final = 20
"""How many lines at the end of a member's log are searched for the cause of its exit."""
REMOVAL_S: Final = 1.0
"""How long a rescue waits for a running ``rm -r``, which could delete the rescued files too."""
_TAIL_BYTES: Final = 64 << 10
_REVISION: Final = re.compile(rb"^etcd_debugging_mvcc_current_revision (\S+)", re.MULTILINE)
_REMOVED: Final = "permanently removed"
_REFUSED: Final = re.compile(
    "will never accept this directory|than the members that serve at|each side may have writes"
)
"""Log phrases from `server.identity.advice` which mean that a member's peers refuse it."""
_NOT_DAMAGE: Final = re.compile(
    r"No space left|quota exceeded|Permission denied|Read-only|is in use|by an? \w+ kvstore|levels"
)
"""Errors that mention a data directory although its files are intact."""


def blames_data(log: str, data_dir: Path) -> bool:
    """Return whether a member's log gives the files in its directory as the reason for an exit."""
    fatal = log.partition("\tfatal\t")[2]
    return data_dir.name in fatal and not _NOT_DAMAGE.search(fatal.replace(str(data_dir), ""))


def check_log_is_inside(member: Member) -> None:
    """Raise LocalError if a member's log may be in ``ETCD_WAL_DIR``, which applied up to 0.6.0.

    The user has to copy the log, because the variable may now name a real server's log.
    """
    wal_dir, root = os.environ.get("ETCD_WAL_DIR"), member.data_dir / "member"
    if wal_dir and has_data(member.data_dir) and not segments(member.data_dir):
        copy = shlex.join(["cp", "-R", wal_dir, str(root / "wal")])
        raise LocalError(
            f"{member.name} has data but no log, and members ignore ETCD_WAL_DIR. If its log is"
            f" there, run `{copy}`. Otherwise, unset the variable"
        )


class LocalCluster(Cluster):
    """Members on fixed client ports. With `faults`, proxies stand in front of all ports.

    Attributes:
        busy: held while members are being stopped or started on purpose.
        client_address: where clients reach the members, besides on 127.0.0.1.
        folder: the certificates, with TLS.
        reached_revision: the highest revision that members had before they ended; 0 if unknown.
        stopping: once it is set, no member starts.
        user_flags: the words of ``--flags``.
    """

    _sets_no_proxy = False  # the greeting tells the user how to set no_proxy instead

    def __init__(
        self,
        ports: Sequence[int],
        directory: Path,
        folder: Folder | None,
        *,
        faults: bool,
        client_address: str = HOST,
        user_flags: Sequence[str] = (),
    ) -> None:
        self._new_layout = partial(LocalLayout, ports, folder)
        super().__init__(
            len(ports),
            directory,
            flags=[*(folder.server_flags() if folder else ()), *user_flags],
            links=faults,
            call_faults=faults,
            tls="mutual" if folder else False,
        )
        self.folder, self.client_address, self.user_flags = folder, client_address, user_flags
        self.busy = threading.Lock()
        self.stopping = False
        self.reached_revision = 0
        with contextlib.suppress(OSError, ValueError):
            self.reached_revision = int((directory / REVISION_FILE).read_text())
        self._log_start_offsets: dict[str, int] = {}
        self._open_files = {member.name: OpenFiles(member.data_dir) for member in self.members}
        self._watched: set[str] = set()
        self._lost_directory: set[str] = set()
        self._join_flags: list[str] = []
        for member in self.members:
            member.environment["PYTHONPATH"] = os.pathsep.join(sys.path)
        if self.calls is not None and client_address != HOST:
            self.calls.listen_also_on(client_address)

    def client_url(self, member: Member) -> str:
        """Return the URL that a member advertises to clients."""
        return f"{self._layout.scheme}://{member.endpoint.replace(HOST, self.client_address)}"

    def command(self, number: int) -> list[str]:
        """Return a member's full command line. If a flag is repeated, the last one wins."""
        member, scheme = self.members[number], self._layout.scheme
        command = [*super().command(number), *self._join_flags]
        if self.client_address != HOST:
            url = self.client_url(member)
            command.append(f"--advertise-client-urls={url}")
            if self.calls is None:
                command.append(f"--listen-client-urls={scheme}://{member.own_endpoint},{url}")
        # Restrict origins and hosts, so that a web page in the user's browser cannot write keys.
        return [
            *command,
            extended_list("cors", [f"{scheme}://{member.endpoint}"], self.user_flags),
            extended_list("host-whitelist", client_hosts(self.client_address), self.user_flags),
        ]

    def start(self, *numbers: Target, wait: bool = True, timeout_s: float = START_S) -> None:
        """Start members, and let those without data join the others."""
        chosen = self.resolve(*numbers) or [i for i in self.numbers if not self.members[i].running]
        self.rescue()
        if rescued(self.directory) and not any(has_data(m.data_dir) for m in self.members):
            raise Damaged("only rescued data is left, so the cluster needs a repair")
        with_data = [m for m in self.members if self.has_served() and has_data(m.data_dir)]
        peers = [member for member in with_data if not self.was_removed(member)] or with_data
        for number in chosen:
            member = self.members[number]
            is_new = not segments(member.data_dir)
            initial_cluster = (
                [*(m for m in peers if m is not member), member] if peers and is_new else []
            )
            member.joins = ",".join(f"{m.name}={m.peer_url}" for m in initial_cluster)
            member.removed = False
        for number in sorted(chosen, key=lambda i: bool(self.members[i].joins)):
            member = self.members[number]
            if member.joins:
                with contextlib.suppress(NotInTime):
                    wait_until(
                        lambda: self.stopping or _peer_listens_or_none_runs(peers),
                        PEER_PORT_TIMEOUT_S,
                        "a peer",
                    )
            if self.stopping:
                raise InterruptedError("the cluster is stopping")
            log = member.log_path
            self._log_start_offsets[member.name] = log.stat().st_size if log.exists() else 0
            self._lost_directory.discard(member.name)
            super().start(number, wait=False)
        if wait:
            self.wait_ready(*chosen, timeout_s=timeout_s)

    def join(self, numbers: Sequence[int], serving: Sequence[int]) -> None:
        """Start members without data, each of which replaces its former self in the member list."""
        urls = (f"{self._layout.scheme}://{self.members[i].own_endpoint}" for i in serving)
        self._join_flags = [f"--join={','.join(urls)}", "--join-replace"]
        if self.tls:
            self._join_flags += [f"--join-cert={self.tls.cert}", f"--join-key={self.tls.key}"]
        try:
            self.start(*numbers, wait=False)
        finally:
            self._join_flags = []

    def rescue(self) -> None:
        """Kill the members that have lost their directory, and save their files.

        Raises OSError. The files then stay open, and the next call tries again.
        """
        watched = [m for m in self.members if m.name in self._watched]
        lost = [member for member in watched if not self._open_files[member.name].refresh()]
        self._lost_directory.update(member.name for member in lost if member.running)
        self.note_revision(lost)
        kill_together(lost)
        if any(self._open_files[member.name].are_deleted() for member in lost):
            time.sleep(REMOVAL_S)
        for member in lost:
            files = self._open_files[member.name]
            if member.name in self._lost_directory or files.are_deleted():
                saved = files.save()
                for path in (saved, member.data_dir) if files.are_overwritten() else ():
                    with contextlib.suppress(FileNotFoundError):
                        (path / OVERWRITTEN).touch()
            files.close()
            self._watched.discard(member.name)
        if lost:  # the same `rm -r` may have reached other members' directories meanwhile
            self.rescue()

    def watch_directories(self) -> None:
        """Include all running members in `rescue`, and call it."""
        self._watched.update(member.name for member in self.members if member.running)
        self.rescue()

    def has_served(self) -> bool:
        """Return whether a cluster has ever served from this directory."""
        return bool(self._lost_directory) or (self.directory / SERVED_FILE).exists()

    def last_incarnation(self) -> str:
        """Return the cluster incarnation that served last; "" if it is unknown."""
        with contextlib.suppress(FileNotFoundError):
            return (self.directory / SERVED_FILE).read_text("ascii", "replace")
        return ""

    def record_serving(self, number: int) -> None:
        """Record that a member serves. A quorum then has all writes, so archive rescued data."""
        member = self.members[number]
        incarnation = cluster_incarnation(member.data_dir)
        superseded = rescued(self.directory)
        self.watch_directories()  # kills the member if its directory has been replaced
        if incarnation and member.running:
            (self.directory / SERVED_FILE).write_text(incarnation)
            move_aside(superseded, self.directory)

    def note_revision(self, members: Sequence[Member]) -> None:
        """Remember how far members have come, before they end. Their files may say less."""
        self.reached_revision = max([self.reached_revision, *map(self._revision, members)])

    def save_revision(self) -> None:
        """Keep `reached_revision` for the next run."""
        if self.reached_revision:
            with contextlib.suppress(OSError):  # the directory may be gone
                (self.directory / REVISION_FILE).write_text(str(self.reached_revision))

    def lost_writes(self, serving: int) -> str:
        """Return a warning, once, if a serving member is behind `reached_revision`; else ""."""
        reached = self.reached_revision
        revision = reached and self._revision(self.members[serving])
        if not 0 < revision < reached:
            return ""
        self.reached_revision = revision
        self.save_revision()
        return (
            f"Writes are missing: the cluster had reached revision {reached}, but the data in its"
            f" directories ends at revision {revision}.\n"
        )

    def _revision(self, member: Member) -> int:
        """Return a member's revision, or 0 if it does not answer."""
        with contextlib.suppress(OSError):  # the certificates may have been deleted too
            metrics = probes.metrics(self, self.members.index(member)) if member.active else b""
            if found := _REVISION.search(metrics):
                return int(float(found[1]))
        return 0

    def majority_runs(self) -> bool:
        """Return whether most of the members that were not removed are running."""
        removed = sum(map(self.was_removed, self.members))
        return 2 * sum(member.running for member in self.members) > len(self.members) - removed

    def damage(self, member: Member) -> str:
        """Return why a member needs a repair, such as "has no data", or "" if it needs none."""
        if member.running:
            return "has other data than its peers" if self.is_refused(member) else ""
        if member.name in self._lost_directory:
            return "lost its directory while it ran"
        if not self.has_served():
            return ""
        if self.was_removed(member):
            return "was removed from the cluster"
        if not has_data(member.data_dir):
            return "has no data"
        if blames_data("\n".join(self.last_lines(member, LAST_LINES)), member.data_dir):
            return f"cannot use its directory (see {member.log_path})"
        return ""

    def may_restart(self, member: Member) -> bool:
        """Return False for a removed member, or one whose rescued data a restart would ignore."""
        if self.was_removed(member) and has_data(member.data_dir):
            return False
        return not any(path.stem == member.name for path in rescued(self.directory))

    def is_refused(self, member: Member) -> bool:
        """Return whether a member has logged, since it last had a leader, that peers refuse it."""
        log = "\n".join(self.last_lines(member, None))
        return bool(_REFUSED.search(log.rpartition(" elected leader ")[2]))

    def close(self) -> None:
        super().close()
        for files in self._open_files.values():
            files.close()

    def last_lines(self, member: Member, count: int | None) -> list[str]:
        """Return the end of what a member's latest process has logged."""
        with contextlib.suppress(FileNotFoundError), member.log_path.open("rb") as log:
            size = log.seek(0, os.SEEK_END)
            log.seek(max(self._log_start_offsets.get(member.name, 0), size - _TAIL_BYTES))
            return [line.decode(errors="replace").rstrip() for line in deque(log, count)]
        return []

    def was_removed(self, member: Member) -> bool:
        """Return whether a member has exited, in this run or an earlier one, on being removed."""
        if member.running:
            return False
        return any(_REMOVED in line for line in self.last_lines(member, LAST_LINES))


def _peer_listens_or_none_runs(members: Sequence[Member]) -> bool:
    running = [member for member in members if member.running]
    return not running or any(has_listener(HOST, member.place.peer_port) for member in running)
