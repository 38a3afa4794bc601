"""Brings all members back after their directories were removed, emptied or mixed up.

While a quorum serves, the other members join it anew. Otherwise all members are restored from the
newest directory. Either way, the previous directories move to a backup directory.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import grpc

from kvstore.cli.local_cluster.cluster import LocalCluster, blames_data
from kvstore.cli.local_cluster.errors import LocalError
from kvstore.cli.local_cluster.member_data import (
    DATABASE,
    IDENTITY,
    OVERWRITTEN,
    move_aside,
    segments,
    stored_progress,
    usable_progress,
)
from kvstore.cli.local_cluster.rescue import rescued
from kvstore.cli.local_cluster.startup import wait_serving
from kvstore.client import Rpcs
from kvstore.pb import rpc_pb2
from kvstore.testing.access.rpc_errors import needs_login
from kvstore.testing.clusters.cluster import Cluster
from kvstore.testing.clusters.member_faults import kill_together
from kvstore.testing.clusters.rollback import restore
from kvstore.testing.launch.processes import MemberEnded

STEP_S: Final = 120.0
"""Timeout of one step of a repair, such as a member's join."""


def repair(cluster: LocalCluster, serving: set[int]) -> str:
    """Repair the members that are not in `serving`, and return a report for the user."""
    members = cluster.members
    stopped = [i for i, m in enumerate(members) if not m.running and not cluster.damage(m)]
    if serving and stopped:
        cluster.start(*stopped, wait=False)
        serving = wait_serving(cluster)
    broken = [number for number in range(len(members)) if number not in serving]
    backups = set(cluster.directory.glob("backup-*"))
    if not broken:
        text = ""
    elif not serving:
        text = _rebuild(cluster, [*(m.data_dir for m in members), *rescued(cluster.directory)])
    elif _join_needs_password(cluster, min(serving)):
        text = _rebuild(cluster, [members[number].data_dir for number in sorted(serving)])
    else:
        text = _replace(cluster, broken, sorted(serving))
    cluster.record_serving(0)
    text += cluster.lost_writes(0)
    for backup in sorted(set(cluster.directory.glob("backup-*")) - backups):
        text += f"Previous data is kept in {backup}\n"
    return f"{text}All members serve.\n"


def _join_needs_password(cluster: LocalCluster, number: int) -> bool:
    list_users = Rpcs(cluster.channel(number))["Auth/UserList"]  # like a join, it needs root
    try:
        list_users(rpc_pb2.AuthUserListRequest(), timeout=STEP_S)
    except grpc.RpcError as error:
        return needs_login(error)
    return False


def _replace(cluster: LocalCluster, broken: Sequence[int], serving: Sequence[int]) -> str:
    members = [cluster.members[number] for number in broken]
    kill_together(members)
    move_aside((member.data_dir for member in members), cluster.directory)
    cluster.join(broken, serving)
    cluster.wait_ready(*broken, timeout_s=STEP_S)
    return f"Replaced {', '.join(member.name for member in members)}.\n"


def _rebuild(cluster: LocalCluster, candidates: Sequence[Path]) -> str:
    kill_together(cluster.members)
    for member in cluster.members:
        member.removed = False
    data_dirs, current = [m.data_dir for m in cluster.members], cluster.last_incarnation()
    usable = {path: found for path in candidates if (found := usable_progress(path, current))}
    if not usable:
        move_aside([*data_dirs, *rescued(cluster.directory)], cluster.directory)
        cluster.start(timeout_s=STEP_S)
        return "No directory has a readable database, so the cluster begins empty.\n"
    newest = max(usable, key=lambda path: (not (path / OVERWRITTEN).exists(), usable[path]))
    text = f"Restored all members from {newest.name}, which has the newest usable data.\n"
    if (newest / OVERWRITTEN).exists():
        text += "It was overwritten while in use, so it may lack any write since the copy.\n"
    for path in candidates:
        if (stored := stored_progress(path, current)) and stored > usable[newest]:
            text += f"The log of {path.name} has later entries, but no database that fits it.\n"
    with tempfile.TemporaryDirectory(prefix="repairing-", dir=cluster.directory) as scratch:
        database = _apply_log(newest, Path(scratch), cluster.user_flags)
        if database is None:
            text += f"The log of {newest.name} is unusable, so its last writes may be missing.\n"
        move_aside((path for path in data_dirs if not path.is_dir()), cluster.directory)
        restore(cluster, database or newest / DATABASE, ["--skip-hash-check"])
    return text


def _apply_log(data_dir: Path, scratch: Path, flags: Sequence[str]) -> Path | None:
    """Return a clone of the database with the whole log applied; None if the log is unusable."""
    if not segments(data_dir):
        return None
    # Mutual TLS keeps all other clients away from the clone.
    forced = [*flags, "--force-new-cluster", "--log-format=console"]
    with Cluster(1, scratch, flags=forced, links=False, tls="mutual") as alone:
        [clone] = alone.members
        shutil.copytree(data_dir / "member", clone.data_dir / "member")
        (clone.data_dir / IDENTITY).unlink(missing_ok=True)  # it may be another directory's
        try:
            alone.start(timeout_s=STEP_S)
        except MemberEnded:
            if blames_data(clone.log_tail(), clone.data_dir):
                return None
            raise
        if alone.stop(0, STEP_S):
            raise LocalError(f"cannot apply the log of {data_dir}:\n{clone.log_tail()}")
    return clone.data_dir / DATABASE
