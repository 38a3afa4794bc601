"""Restores a whole cluster from an older snapshot, as an operator would after a disaster."""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvstore.cluster.faults.injection import Injection
from kvstore.cluster.faults.member_faults import kill_together, require_silence, start_again
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import PROGRAM, Member, NotInTime, run_within
from kvstore.cluster.processes.scratch import scratch_directory
from kvstore.system.clock import utc_now

if TYPE_CHECKING:
    from kvstore.cluster.cluster import Cluster

_RESTORE_S: Final = 600.0


def snapshot(self: Cluster) -> Path:
    """Save a snapshot in the cluster's directory, for `rollback`; return its path."""
    endpoint = self.members[self.leader()].own_endpoint  # bypasses proxies and their faults
    with (
        self.client(endpoints=[endpoint]) as client,
        tempfile.NamedTemporaryFile(
            prefix="snapshot-", suffix=".db", dir=self.directory, delete=False
        ) as file,
    ):
        for part in client.snapshot():
            file.write(part.blob)
    return Path(file.name)


def rollback(self: Cluster, snapshot: Path) -> Injection:
    """Restart all members from an older snapshot: later writes are lost and revisions go back.

    The members' previous data moves to a backup directory. With real etcd, etcdutl must be next to
    the etcd binary or on PATH.

    Args:
        snapshot: a file from `snapshot()`, `kvstore snapshot save` or `etcdctl snapshot save`.

    Raises ValueError, and changes nothing, if the snapshot cannot be restored.
    """
    return restore(self, snapshot, ())


def restore(cluster: Cluster, snapshot: Path, flags: Sequence[str]) -> Injection:
    """Like `rollback`, with more flags for ``snapshot restore``."""
    snapshot = Path(snapshot).absolute()
    if not snapshot.is_file():
        raise ValueError(f"snapshot: there is no file {snapshot}")
    members = [cluster.members[number] for number in cluster.numbers]
    with scratch_directory("restoring-", cluster.directory) as restored:
        for number in cluster.numbers:  # first, so that a bad file leaves the cluster untouched
            _restore(cluster, number, snapshot, restored, flags)
        backup = cluster._replace_data(members, restored)
    for member in members:
        member.learner = False
    detail = f"to {snapshot.name}; the previous data is in {backup}"
    injection = cluster._injections.add(
        "rollback", [], detail, unit="member", hits=lambda: len(members)
    )
    try:
        start_again(cluster, cluster.numbers)
    except AssertionError as error:
        raise type(error)(f"{error}\nThe previous data is in {backup}") from error
    return injection


def replace_data(self: Cluster, members: Sequence[Member], restored: Path) -> Path:
    """Kill the members, and replace the data of all or of none. Return the backup directory."""
    kill_together(members)
    for number in self.numbers:
        require_silence(self, number, "SIGKILL")
    prefix = utc_now().astimezone().strftime("backup-%Y%m%d-%H%M%S-")
    backup = Path(tempfile.mkdtemp(prefix=prefix, dir=self.directory))
    moves = [(m.data_dir, backup / m.data_dir.name) for m in members if m.data_dir.exists()]
    moves += [(restored / member.name, member.data_dir) for member in members]
    with ExitStack() as undo:
        for source, target in moves:
            source.rename(target)
            undo.callback(target.rename, source)
        undo.pop_all()
    return backup


def _restore(
    cluster: Cluster, number: int, snapshot: Path, directory: Path, extra_flags: Sequence[str]
) -> None:
    member = cluster.members[number]
    peers = [cluster.members[i] for i in cluster.numbers]
    flags = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    flags.add_argument("--initial-cluster-token", dest="token", default="etcd-cluster")
    command = [
        *_restore_command(member, member.program or cluster.program),
        str(snapshot),
        *extra_flags,
        f"--name={member.name}",
        f"--data-dir={directory / member.name}",
        f"--initial-advertise-peer-urls={member.peer_url}",
        f"--initial-cluster={','.join(f'{peer.name}={peer.peer_url}' for peer in peers)}",
        # The same token gives the same ids, so only the revisions tell clients what happened.
        f"--initial-cluster-token={flags.parse_known_args(cluster.command(number))[0].token}",
    ]
    try:
        result = run_within(command, _RESTORE_S, child_environment())
    except subprocess.TimeoutExpired:
        raise NotInTime(f"not within {_RESTORE_S:g} s: {snapshot} is restored") from None
    if result.returncode:
        reason = result.stderr.strip().rpartition("Error: ")[2][-500:]
        raise ValueError(f"snapshot: cannot restore {snapshot}, so nothing changed: {reason}")


def _restore_command(member: Member, program: Sequence[str]) -> Sequence[str]:
    """Return the command that restores a member's kind of directory, and keeps the revision."""
    from kvstore.server.snapshot.file import is_etcd_database  # it imports most of the server

    if not is_etcd_database(member.data_dir / "member" / "snap" / "db"):
        return [*PROGRAM[:-1], "snapshot", "restore", "--bump-revision=0"]
    beside = str(Path(shutil.which(program[0]) or program[0]).parent)
    for path in (beside, os.environ.get("PATH", "")):
        for name in ("etcdutl", "etcdctl"):  # 3.4 has no etcdutl
            if tool := shutil.which(name, path=path):
                return [tool, "snapshot", "restore"]
    raise RuntimeError(f"rollback of etcd needs etcdutl, which is neither in {beside} nor on PATH")
