"""Restores a whole cluster from an older snapshot, as an operator would after a disaster."""

import argparse
import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from kvstore.cluster.members.view import ClusterView
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import PROGRAM, Member, NotInTime, run_within
from kvstore.server.mvcc.bump import bump_by_clock
from kvstore.system.clock import utc_now

_RESTORE_S: Final = 600.0


def swap_data(members: Sequence[Member], restored: Path, directory: Path) -> Path:
    """Replace the data of all members or of none. Return the backup, which is in `directory`."""
    prefix = utc_now().astimezone().strftime("backup-%Y%m%d-%H%M%S-")
    backup = Path(tempfile.mkdtemp(prefix=prefix, dir=directory))
    moves = [(m.data_dir, backup / m.data_dir.name) for m in members if m.data_dir.exists()]
    moves += [(restored / member.name, member.data_dir) for member in members]
    with ExitStack() as undo:
        for source, target in moves:
            source.rename(target)
            undo.callback(target.rename, source)
        undo.pop_all()
    return backup


def restore_member(
    cluster: ClusterView, number: int, snapshot: Path, directory: Path, extra_flags: Sequence[str]
) -> None:
    """Restore a member's data into a new folder of `directory`. Raises ValueError."""
    member = cluster.members[number]
    peers = [cluster.members[i] for i in cluster.numbers]
    command = [
        *_restore_command(member, member.program or cluster.program),
        str(snapshot),
        *extra_flags,
        f"--name={member.name}",
        f"--data-dir={directory / member.name}",
        f"--initial-advertise-peer-urls={member.peer_url}",
        f"--initial-cluster={','.join(f'{peer.name}={peer.peer_url}' for peer in peers)}",
        # The same token gives the same ids, so only the revisions tell clients what happened.
        f"--initial-cluster-token={_token(cluster.command(number))}",
    ]
    try:
        result = run_within(command, _RESTORE_S, child_environment())
    except subprocess.TimeoutExpired:
        raise NotInTime(f"not within {_RESTORE_S:g} s: {snapshot} is restored") from None
    if result.returncode:
        reason = result.stderr.strip().rpartition("Error: ")[2][-500:]
        raise ValueError(f"snapshot: cannot restore {snapshot}, so nothing changed: {reason}")


def default_bump(snapshot: Path) -> int:
    """Return kvstore's default bump for a snapshot, which etcdutl takes too. Raises ValueError."""
    # Imported late, because they import most of the server.
    from kvstore.server.snapshot.errors import SnapshotError
    from kvstore.server.snapshot.file import open_snapshot
    from kvstore.server.snapshot.status import status

    try:
        with open_snapshot(str(snapshot)) as database:
            return bump_by_clock(status(database).revision, utc_now().timestamp())
    except (SnapshotError, OSError) as error:
        raise ValueError(
            f"snapshot: cannot restore {snapshot}, so nothing changed: {error}"
        ) from error


def _token(command: Sequence[str]) -> str:
    """Return the cluster token in a member's command line."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--initial-cluster-token", dest="token", default="etcd-cluster")
    return str(parser.parse_known_args(command)[0].token)


def _restore_command(member: Member, program: Sequence[str]) -> Sequence[str]:
    """Return the command that restores a member's kind of directory, and keeps the revision."""
    from kvstore.server.snapshot.file import is_etcd_database  # it imports most of the server

    if not is_etcd_database(member.data_dir / "member" / "snap" / "db"):
        kvstore = PROGRAM[:-1]  # without the word "server"
        return [*kvstore, "snapshot", "restore", "--bump-revision=0"]
    beside = str(Path(shutil.which(program[0]) or program[0]).parent)
    for path in (beside, os.environ.get("PATH", "")):
        for name in ("etcdutl", "etcdctl"):  # 3.4 has no etcdutl
            if tool := shutil.which(name, path=path):
                return [tool, "snapshot", "restore"]
    raise RuntimeError(f"rollback of etcd needs etcdutl, which is neither in {beside} nor on PATH")
