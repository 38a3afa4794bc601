"""Replaces a local cluster's data with a snapshot, and keeps one copy of the previous data."""

import shutil
from collections.abc import Callable, Mapping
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
from kvstore.text.words import count


def ask(
    cluster: LocalCluster, snapshot: Path, options: RepairOptions, confirm: Confirm | None
) -> None:
    """Raise LocalError if a restore would discard data, unless the user agrees."""
    data_dir = cluster.directory
    if directory.has_member_data(data_dir) and not options.is_agreed:
        old = Contents.load(data_dir).previous
        what = f"{snapshot} replaces all keys, leases and users of the cluster in {data_dir}"
        if old and old in _after_restore(cluster, "").obsolete:
            what += f". A copy of them replaces the one from the last restore, {old}"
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
    cluster.say(f"Restoring {snapshot} to {count(len(cluster.members), 'member')}...\n")
    backup = swap.new_backup(data_dir)
    with swap.scratch_in(data_dir) as scratch:
        restored = scratch / "restored"
        try:
            cluster.observe(cluster.members)  # the bump begins above the revision that it finds
            seen = replace(cluster.record.last_seen, warnings=())
            restore_members(cluster, snapshot, restored, seen, check_digest=True)
            write_options(restored, options)
            _after_restore(cluster, backup.name).save(restored)
        except (SnapshotError, DataDirError, StorageError, OSError) as error:
            cluster.raise_if_stopping()
            raise LocalError(f"cannot restore, so nothing has changed: {error}") from error
        cluster.raise_if_stopping()
        cluster.install(cluster.members, restored, backup, seen)


def _after_restore(cluster: LocalCluster, backup: str) -> Contents:
    """Decide which copy stays. A restore that is run again must not push out the original data."""
    old = Contents.load(cluster.directory)
    new = replace(old, unfinished="restore", is_unreported=False)
    is_current = bool(cluster.observe(cluster.members)) or not cluster.record.last_seen.is_running
    seems_unchanged = 0 < old.restored_revision == cluster.record.last_seen.revision
    has_served = old.unfinished != "restore" and directory.has_member_data(cluster.directory)
    if (seems_unchanged and is_current) or not has_served:
        return replace(new, obsolete=[*old.obsolete, backup])
    # After a kill, the record may lack the last writes, so either copy may be the one that matters.
    keeps_both = seems_unchanged or old.is_unreported
    obsolete = old.obsolete if keeps_both else [*old.obsolete, old.previous]
    return replace(new, previous=backup, obsolete=obsolete)


def finish(cluster: LocalCluster, has_user_left: Callable[[], bool] = lambda: False) -> None:
    """End a restore, if there was one, now that its cluster serves."""
    data_dir = cluster.directory
    contents = Contents.load(data_dir)
    if contents.unfinished != "restore":
        return
    text = "Restored the snapshot, with its users and leases, and raised the revision.\n"
    for backup in swap.backups(data_dir):
        if backup.name == contents.previous:
            text += f"The previous data is kept in {backup}, which works as a --data-dir.\n"
        elif backup.name in contents.obsolete and not is_locked(backup):
            shutil.rmtree(backup, ignore_errors=True)
        else:
            text += f"Older data stays in {backup} until you delete it.\n"
    cluster.say(text)
    revision = cluster.record.last_seen.revision
    done = replace(contents, unfinished="", obsolete=[], restored_revision=revision)
    replace(done, is_unreported=has_user_left()).save(data_dir)
