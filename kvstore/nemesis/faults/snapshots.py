"""Take a snapshot under load, restore it into a cluster of one, and compare.

The snapshot must contain every write acknowledged before it was requested: a linearizable read just
before gives the revision that it must reach. The hashes of the cluster and of the restored member
at the snapshot's revision show whether anything is missing or different. This package restores the
snapshot whatever program the cluster runs, as both understand the file.
"""

import contextlib
import errno
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import grpc

from kvstore.client import Rpcs
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import MemberEnded, NotInTime
from kvstore.nemesis.kind import Resource, server_fault
from kvstore.nemesis.real_scene import (
    CALL_S,
    RealScene,
)
from kvstore.nemesis.scene import Script
from kvstore.pb import rpc_pb2

TIMEOUT_S: Final = 60.0
SAME_HASH_VERSIONS: Final = ("3.5.", "3.6.")
"""Releases whose hashes equal ours. For earlier ones only the revision is checked."""

MACHINE_ERRORS: Final = (os.strerror(errno.ENOSPC), os.strerror(errno.EADDRINUSE))
"""Error texts that mean the machine had no space left, or another program had the port."""


class Refused(Exception):
    """A valid snapshot cannot be restored."""


@server_fault(Resource.ALL, needs_history=1)
def snapshot_restore(scene: RealScene) -> Script:
    """Restore a member's snapshot into a separate cluster, and compare it with the original."""
    number = scene.pick()
    injection = scene.counted()
    # Ask the same member: a snapshot holds its own state, and others may be ahead (MNT-25).
    if prior_read := scene.try_call(number, "KV/Range", rpc_pb2.RangeRequest(key=b"health")):
        folder = Path(tempfile.mkdtemp(prefix="restored-", dir=scene.cluster.directory))
        try:
            save(scene.cluster, number, folder / "snapshot.db")
            injection.detail = _restore_and_compare(scene, folder, prior_read.header.revision)
            injection.count = scene.checked = 1
        finally:
            if not scene.anomalies:
                shutil.rmtree(folder)
    yield injection


def save(cluster: Cluster, number: int, path: Path) -> None:
    """Download a member's snapshot to `path`. Raises grpc.RpcError."""
    call = Rpcs(cluster.channel(number))["Maintenance/Snapshot"]
    metadata = cluster.admin.metadata(number)
    with path.open("wb") as file:
        for response in call(rpc_pb2.SnapshotRequest(), timeout=TIMEOUT_S, metadata=metadata):
            file.write(response.blob)


def _restore_and_compare(scene: RealScene, folder: Path, min_revision: int) -> str:
    """Check the snapshot in a folder, and return a description of the result."""
    with Cluster(1, folder, links=False) as single:
        single.root_password = scene.cluster.root_password
        try:
            restore(single, folder / "snapshot.db")
        except Refused as refused:
            scene.found("snapshot cannot be restored", str(refused))
            return ""
        revision = single.status(0, timeout_s=TIMEOUT_S).header.revision
        if revision < min_revision:
            text = f"a snapshot asked for at revision {min_revision} ends at {revision}"
            scene.found("snapshot lacks acknowledged writes", text)
            return f"revision {revision}"
        return f"revision {revision}{_compare_hashes(scene, single, revision)}"


def _compare_hashes(scene: RealScene, single: Cluster, revision: int) -> str:
    version = scene.cluster.status(scene.up()[0], timeout_s=TIMEOUT_S).version
    original = _hash(scene.cluster, scene.up(), revision)
    restored = _hash(single, [0], revision)
    if original is None or restored is None or not version.startswith(SAME_HASH_VERSIONS):
        return ""
    if original.compact_revision != restored.compact_revision:
        return ", compacted meanwhile"
    if original.hash == restored.hash:
        return ", same hash"
    text = f"at revision {revision} the cluster has hash {original.hash}, not {restored.hash}"
    scene.found("restored snapshot differs", text)
    return ""


def _hash(cluster: Cluster, numbers: Sequence[int], revision: int) -> Any:
    """Ask the members one after another; return None if none answers."""
    request = rpc_pb2.HashKVRequest(revision=revision)
    for number in numbers:
        with contextlib.suppress(grpc.RpcError):
            return cluster.admin.call(number, "Maintenance/HashKV", request, CALL_S)
    return None


def restore(single: Cluster, snapshot: Path) -> None:
    """Restore a snapshot into a cluster of one and start it.

    Raises:
        Refused: the snapshot was not accepted.
        RuntimeError, NotInTime: a problem of this machine, which says nothing about the snapshot.
    """
    member = single.members[0]
    command = [
        sys.executable,
        "-P",
        "-m",
        "kvstore",
        "snapshot",
        "restore",
        str(snapshot),
        "--bump-revision=0",
        f"--name={member.name}",
        f"--data-dir={member.data_dir}",
        f"--initial-cluster={member.name}={member.peer_url}",
        f"--initial-advertise-peer-urls={member.peer_url}",
    ]
    try:
        process = subprocess.run(
            command,
            env=child_environment(),
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise NotInTime(f"the restore took longer than {TIMEOUT_S:g} s") from error
    if process.returncode:
        raise _classify(f"restore failed: {process.stderr.strip()[-300:]}", process.stderr)
    try:
        single.start(timeout_s=TIMEOUT_S)
    except MemberEnded as ended:
        raise _classify(str(ended), str(ended)) from ended


def _classify(text: str, output: str) -> Exception:
    """Return Refused if the snapshot's content was at fault, RuntimeError if the machine was."""
    is_machine_error = any(reason.lower() in output.lower() for reason in MACHINE_ERRORS)
    return RuntimeError(text) if is_machine_error else Refused(text)
