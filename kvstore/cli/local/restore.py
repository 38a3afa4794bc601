"""Replaces a local cluster's data with a snapshot, and keeps one copy of the previous data."""

import shutil
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from kvstore.cli.local import directory, swap
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.contents import Contents
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.options_file import is_locked, write_options
from kvstore.cli.local.questions import Confirm, require_consent
from kvstore.cli.local.rebuild import restore_members
from kvstore.cli.local.repair_options import RepairOptions
from kvstore.cli.local.startup import resume
from kvstore.server.bootstrap.errors import DataDirError
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.storage.errors import StorageError


def ask(data_dir: Path, snapshot: Path, options: RepairOptions, confirm: Confirm | None) -> None:
    """Raise LocalError if a restore would discard data, unless the user agrees."""
    if directory.has_member_data(data_dir) and not options.is_agreed:
        old = Contents.load(data_dir)
        what = f"{snapshot} replaces all keys, leases and users of the cluster in {data_dir}"
        if old.previous and old.unfinished != "restore" and (data_dir / old.previous).exists():
            what += f". A copy of them replaces the one from the last restore, {old.previous}"
        else:
            what += ". A copy of the previous data is kept"
        require_consent(what, confirm)


def restore(cluster: LocalCluster, snapshot: Path, options: Mapping[str, object]) -> None:
    """Replace the data of all members or of none, and leave them stopped.

    `options` become the directory's. Raises LocalError, InterruptedError.
    """
    data_dir = cluster.directory
    resume(cluster)
    cluster.require_replaceable(cluster.members)
    swap.require_movable(data_dir.glob("infra?.etcd"))  # the old cluster may have more members
    cluster.say(f"Restoring {snapshot}...\n")
    backup = swap.new_backup(data_dir)
    with swap.scratch_in(data_dir) as scratch:
        restored = scratch / "restored"
        try:
            cluster.observe(cluster.members)  # the bump begins above the revision that it finds
            seen = replace(cluster.record.last_seen, warnings=())
            restore_members(cluster, snapshot, restored, seen, check_digest=True)
            write_options(restored, options)
            _after_restore(data_dir, backup.name).save(restored)
        except (SnapshotError, DataDirError, StorageError, OSError) as error:
            cluster.raise_if_stopping()
            raise LocalError(f"cannot restore, so nothing has changed: {error}") from error
        cluster.raise_if_stopping()
        cluster.install(cluster.members, restored, backup, seen)


def _after_restore(data_dir: Path, backup: str) -> Contents:
    old = Contents.load(data_dir)
    # Data that has never served must not push out the copy, as when a restore is run again.
    if old.unfinished == "restore" or not directory.has_member_data(data_dir):
        return replace(old, unfinished="restore", obsolete=[*old.obsolete, backup])
    obsolete = [*old.obsolete, old.previous]
    return replace(old, unfinished="restore", previous=backup, obsolete=obsolete)


def finish(cluster: LocalCluster) -> None:
    """End a restore, if there was one, now that its cluster serves."""
    data_dir = cluster.directory
    contents = Contents.load(data_dir)
    if contents.unfinished != "restore":
        return
    for backup in swap.backups(data_dir):
        if backup.name in contents.obsolete and not is_locked(backup):
            shutil.rmtree(backup, ignore_errors=True)
    text = "Restored the snapshot, with its users and leases, and raised the revision.\n"
    if contents.previous and (previous := data_dir / contents.previous).exists():
        text += f"The previous data is kept in {previous}, which works as a --data-dir.\n"
    cluster.say(text)
    replace(contents, unfinished="", obsolete=[]).save(data_dir)
