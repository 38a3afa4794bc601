"""Take a snapshot under load, restore it into a cluster of one, and compare.

The snapshot must contain every write acknowledged before it was requested: a linearizable read just
before gives the revision that it must reach. The hashes of the cluster and of the restored member
at the snapshot's revision show whether anything is missing or different. This package restores the
snapshot whatever program the cluster runs, as both understand the file.
"""

import errno
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

from google.protobuf.message import Message

from jepsen.verdict import Finding
from kvstore.client import Rpcs
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import MemberEnded, NotInTime
from kvstore.nemesis.faults.base import Done, Resource
from kvstore.nemesis.faults.maintenance import Call
from kvstore.pb import rpc_pb2

TIMEOUT_S: Final = 60.0
SAME_HASH_VERSIONS: Final = ("3.5.", "3.6.")
"""Releases whose hashes equal ours. For earlier ones only the revision is checked."""

MACHINE_ERRORS: Final = (os.strerror(errno.ENOSPC), os.strerror(errno.EADDRINUSE))
"""Error texts that mean the machine had no space left, or another program had the port."""


class Refused(Exception):
    """A valid snapshot cannot be restored."""


class SnapshotRestore(Call):
    """Restore a member's snapshot into a separate cluster, and compare it with the original."""

    name = "snapshot-restore"
    _resources = Resource.ALL
    _needs_history = True

    def begin(self) -> Done:
        number = self.random.choice(self.up())
        done = Done(self.names([number]))
        # Ask the same member: a snapshot holds its own state, and others may be ahead (MNT-25).
        request = rpc_pb2.RangeRequest(key=b"health")
        prior_read: Any = self.call(number, "KV/Range", request)
        if prior_read is None:
            return done
        folder = Path(tempfile.mkdtemp(prefix="restored-", dir=self.cluster.directory))
        try:
            self._save(number, folder / "snapshot.db")
            with Cluster(1, folder, links=False) as single:
                single.root_password = self.cluster.root_password
                try:
                    restore(single, folder / "snapshot.db")
                except Refused as refused:
                    done.effect = done.checked = 1
                    done.findings.append(Finding("snapshot cannot be restored", str(refused)))
                else:
                    self._compare(single, prior_read.header.revision, done)
        finally:
            if not done.findings:
                shutil.rmtree(folder)
        return done

    def _ask(self, method: str, request: Message) -> Any:
        """Ask the members one after another; return None if none answers."""
        for number in self.up():
            response = self.call(number, method, request)
            if response is not None:
                return response
        return None

    def _save(self, number: int, path: Path) -> None:
        """Download a member's snapshot to `path`. Raises grpc.RpcError."""
        call = Rpcs(self.cluster.channel(number))["Maintenance/Snapshot"]
        metadata = self.cluster.admin.metadata(number)
        with path.open("wb") as file:
            for response in call(rpc_pb2.SnapshotRequest(), timeout=TIMEOUT_S, metadata=metadata):
                file.write(response.blob)

    def _compare(self, single: Cluster, min_revision: int, done: Done) -> None:
        revision = single.status(0, timeout_s=TIMEOUT_S).header.revision
        done.effect = done.checked = 1
        done.detail = f"revision {revision}"
        if revision < min_revision:
            text = f"a snapshot asked for at revision {min_revision} ends at {revision}"
            done.findings.append(Finding("snapshot lacks acknowledged writes", text))
            return
        version = self.cluster.status(self.up()[0], timeout_s=TIMEOUT_S).version
        request = rpc_pb2.HashKVRequest(revision=revision)
        original = self._ask("Maintenance/HashKV", request)
        restored = SnapshotRestore(single, self.random)._ask("Maintenance/HashKV", request)
        if original is None or restored is None or not version.startswith(SAME_HASH_VERSIONS):
            return
        if original.compact_revision != restored.compact_revision:
            done.detail += ", compacted meanwhile"
        elif original.hash != restored.hash:
            text = (
                f"at revision {revision} the cluster has hash {original.hash}, not {restored.hash}"
            )
            done.findings.append(Finding("restored snapshot differs", text))
        else:
            done.detail += ", same hash"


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
