"""Carries out `steps.Rebuild`. Nothing changes until all new directories are complete."""

import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from kvstore.cli.local import swap
from kvstore.cli.local.answers import serves
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.layout import TOKEN
from kvstore.cli.local.member_data import DATABASE, IDENTITY, read_directory
from kvstore.cli.local.member_reports import ReportPipe
from kvstore.cli.local.planning.facts import Answer, Directory, LastSeen, Replica
from kvstore.cli.local.planning.refusals import unreadable_member
from kvstore.cli.local.ports import HOST
from kvstore.cli.local.root_access import temporary_certificates
from kvstore.client import Client, ClientError
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.launch import wait_until
from kvstore.server.bootstrap.damage import is_damage
from kvstore.server.bootstrap.errors import DataDirError
from kvstore.server.bootstrap.restore import Restore, restore_member
from kvstore.server.config.config import Config
from kvstore.server.main.reports import Status
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.load import Loaded
from kvstore.server.storage.backend.contract import store_format
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.errors import StorageError

APPLY_S: Final = 600.0
"""Time for a member to load its database and apply its log."""
SNAPSHOT_S: Final = 10.0
"""Time for an added member to begin its snapshot."""


class UnusableLog(Exception):
    """A member cannot apply the source's log, although it reads well."""


class UnusableDatabase(Exception):
    """The source's database cannot be restored, although it reads well."""


def rebuild(
    cluster: LocalCluster,
    source: Replica | None,
    seen: LastSeen,
    backup: Path,
    accept_revision: Callable[[LastSeen, int], None],
) -> None:
    """Replace the data of all members, and leave them stopped.

    `accept_revision` sees the data's revision before the bump hides it, and may raise LocalError.
    """
    cluster.require_replaceable(cluster.members)
    with swap.scratch_in(cluster.directory) as scratch:
        try:
            if source:
                cluster.say(f"Reading {source.name}...\n")
            database = _database(cluster, source, scratch)
            cluster.say(
                f"Creating new directories for {', '.join(m.name for m in cluster.members)}...\n"
            )
            loaded = restore_members(
                cluster, database, scratch / "restored", seen, check_digest=False
            )
        except (SnapshotError, DataDirError, StorageError, OSError) as error:
            cluster.raise_if_stopping()
            is_of_source = isinstance(source, Directory) and isinstance(error, SnapshotError)
            if is_of_source and is_damage(error):
                raise UnusableDatabase(error) from error
            raise LocalError(
                f"cannot create new directories, so nothing changed: {error}"
            ) from error
        accept_revision(seen, loaded.saved_revision)
        cluster.raise_if_stopping()
        cluster.say(f"Moving any old directories to {backup}...\n")
        cluster.install(cluster.members, scratch / "restored", backup, seen)
    if source:
        cluster.say(f"Restored all members from {source.name}, which has the newest usable data.\n")
    cluster.say(
        f"The cluster raises the revision from {loaded.saved_revision}, so that clients"
        " read everything again. The history stays in the old directories.\n"
    )


def _database(cluster: LocalCluster, source: Replica | None, scratch: Path) -> Path:
    """Return a file in `scratch` with all of the source's data."""
    path = scratch / "db"
    if isinstance(source, Directory):
        data_dir = cluster.directory / source.name
        applied = read_directory(data_dir, verify=False, is_paused=True, skips_log=True)
        if not (applied and applied.log and source.log and applied.log.rank == source.log.rank):
            return _apply_log(cluster, data_dir, scratch)
        shutil.copyfile(data_dir / DATABASE, path)
    elif isinstance(source, Answer):
        try:
            client = Client(source.client_url, tls=cluster.tls, timeout_s=SNAPSHOT_S)
            with client, path.open("wb") as file:
                file.writelines(part.blob for part in client.snapshot(require_leader=False))
        except ClientError as error:
            raise LocalError(f"{unreadable_member(source.name)} ({error.details()})") from error
    else:
        with closing(LmdbBackend(str(path))) as backend:
            store_format(backend)
            backend.commit()
    return path


def _apply_log(cluster: LocalCluster, data_dir: Path, scratch: Path) -> Path:
    """Run a clone of a directory as a cluster of one, which commits its whole log."""
    folder = temporary_certificates(scratch)  # they keep all other clients and peers away
    flags = [*cluster.user_flags, *folder.server_flags(), "--listen-metrics-urls="]
    flags += ["--force-new-cluster", "--bump-revision=0", "--log-format=console"]
    alone = Cluster(1, scratch, flags=flags, links=False, tls="mutual")
    [clone] = alone.members
    with closing(ReportPipe(clone)) as reports, closing(alone):
        shutil.copytree(data_dir / "member", clone.data_dir / "member")
        (clone.data_dir / IDENTITY).unlink(missing_ok=True)  # it may be another directory's
        with reports.passed_on():
            alone.start(wait=False)

        def has_served_or_ended() -> bool:
            cluster.raise_if_stopping()
            url = f"https://{HOST}:{clone.place.client_port}"
            return not clone.running or serves(url, folder)

        wait_until(has_served_or_ended, APPLY_S, f"the log of {data_dir} is applied")
        if clone.running and alone.stop(0, APPLY_S) == 0:
            return clone.data_dir / DATABASE
        report = reports.latest
        if report and report.status in (Status.DAMAGED, Status.REMOVED):
            raise UnusableLog(report.text)
        cause = report.text if report and report.status.is_final else clone.log_tail()
        raise LocalError(f"cannot apply the log of {data_dir}, so nothing changed:\n{cause}")


def restore_members(
    cluster: LocalCluster, database: Path, restored: Path, seen: LastSeen, *, check_digest: bool
) -> Loaded:
    """Create a directory for each member in `restored`, with the default bump."""
    restore = Restore(
        str(database),
        check_digest=check_digest,
        reached_revision=seen.revision,
        progress=lambda *_: cluster.raise_if_stopping(),
    )
    for member in cluster.members:
        config = Config(
            name=member.name,
            data_dir=str(restored / member.name),
            initial_advertise_peer_urls=(member.peer_url,),
            initial_cluster=tuple((each.name, (each.peer_url,)) for each in cluster.members),
            initial_cluster_token=TOKEN,
        )
        loaded = restore_member(config, restore)
    return loaded
