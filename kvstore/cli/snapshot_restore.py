"""``kvstore snapshot restore``: turn the flags into a member's settings, and restore it."""

import argparse
import sys

from kvstore.cli.meter import progress_on
from kvstore.cli.output import write_extra
from kvstore.cli.snapshot_errors import BadArguments
from kvstore.server.bootstrap.datadir import DataDirError
from kvstore.server.bootstrap.restore import Restore, restore_member
from kvstore.server.config.config import Config, ConfigError, parse_initial_cluster
from kvstore.server.membership.urls import UrlError, parse_urls
from kvstore.server.snapshot.errors import SnapshotError


def restore(options: argparse.Namespace) -> None:
    """Restore, and say what was done. Raises BadArguments, SnapshotError, StorageError, OSError."""
    try:
        _restore(options)
    except (ConfigError, DataDirError) as error:
        raise SnapshotError(str(error)) from error


def _restore(options: argparse.Namespace) -> None:
    bump = options.bump_revision
    if options.mark_compacted not in (None, bump != 0):
        raise BadArguments(
            "a bumped revision is always marked compacted, and no other: omit --mark-compacted. To"
            " keep the history, pass --bump-revision=0"
        )
    name = options.name
    try:
        peer_urls = parse_urls(options.initial_advertise_peer_urls)
    except UrlError as error:
        raise BadArguments(f"--initial-advertise-peer-urls: {error}") from None
    config = Config(
        name=name,
        data_dir=str(options.data_dir or f"{name}.etcd"),
        wal_dir=options.wal_dir,
        initial_advertise_peer_urls=peer_urls,
        initial_cluster=parse_initial_cluster(options.initial_cluster),
        initial_cluster_token=options.initial_cluster_token,
    )
    with progress_on(sys.stderr) as progress:
        wanted = Restore(
            options.filename,
            check_digest=not options.skip_hash_check,
            bump_revision=bump,
            progress=progress,
        )
        loaded = restore_member(config, wanted)
    revision = loaded.revision
    change = f"Raised the revision from {loaded.saved_revision}"
    if bump is None:
        revision = loaded.saved_revision
        change = "The cluster will raise the revision before it serves"
    write_extra(
        f"Restored {options.filename} to {config.data_dir} as member {name}, revision {revision}"
    )
    if bump != 0:
        write_extra(
            f"{change}, so that clients read everything again. To keep the history instead, restore"
            " with --bump-revision=0."
        )
