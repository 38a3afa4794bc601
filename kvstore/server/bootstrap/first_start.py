"""The first start of a member: it founds a cluster, or joins one.

It creates the WAL last, and atomically, so a first start that was interrupted simply begins again.
"""

import logging
import re
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.creation import create_and_open
from kvstore.server.bootstrap.join import Remote, check_new, find_cluster
from kvstore.server.bootstrap.state import State, closed_on_error, read_header
from kvstore.server.config.config import Config
from kvstore.server.config.rules import verify_bootstrap
from kvstore.server.membership.cluster import Cluster
from kvstore.server.membership.ids import compute_member_id
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.node.bootstrap import first_position
from kvstore.server.storage.backend.contract import (
    Backend,
)
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.durable import sync_directory
from kvstore.server.storage.wal.log import SEGMENT_BYTES, UNSYNCED_SEGMENT_BYTES, Wal, remove_log
from raft import SnapshotMeta

log = logging.getLogger("server")

JOINING = "joining"
"""Marker file in ``snap``, from the first start with ``--join`` until the promotion. Only a learner
with this file promotes itself, because others may be meant to stay learners."""
_LEFTOVER = re.compile(r"db\.packed|[0-9a-f]{16}\.snap")
"""The temporary files that a member makes in ``snap``."""


def first_start(config: Config, wal_dir: Path, snap_dir: Path) -> tuple[State, Wal]:
    """Bootstrap a member of a new cluster, or join a running one."""
    token = config.initial_cluster_token
    (snap_dir / JOINING).unlink(missing_ok=True)
    if config.initial_cluster_state == "new" and config.join is None:
        verify_bootstrap(config)
        initial = dict(config.initial_cluster)
        member_id = compute_member_id(initial[config.name], token)
        check_new(config, member_id)
        backend = _empty_backend(snap_dir)
        cluster = Cluster.bootstrap(backend, initial, token)
        return _create(
            config, wal_dir, snap_dir, backend, cluster, member_id, first_position(cluster.members)
        )
    member_id, remote = _join(config, snap_dir) if config.join else find_cluster(config)
    return _start_empty(config, wal_dir, snap_dir, member_id, remote)


def join_again(config: Config, wal_dir: Path, state: State, wal: Wal) -> tuple[State, Wal]:
    """Resume an interrupted join, or start over if the cluster does not list this directory."""
    incarnation = state.identity.dir_incarnation
    with closed_on_error(state, wal):
        member_id, remote = _join(config, state.snap_dir, incarnation)
    same_ids = (member_id, remote.cluster_id) == (state.member_id, state.cluster.cluster_id)
    if same_ids and (
        state.identity.seed is None or remote.members[member_id].dir_incarnation == incarnation
    ):
        return state, wal
    wal.close()
    state.backend.close()
    remove_log(str(wal_dir))
    return _start_empty(config, wal_dir, state.snap_dir, member_id, remote)


def _start_empty(
    config: Config, wal_dir: Path, snap_dir: Path, member_id: int, remote: Remote
) -> tuple[State, Wal]:
    """Start with an empty log: the leader sends a snapshot, which contains the configuration."""
    backend = _empty_backend(snap_dir)
    members = [replace(info, dir_incarnation=None) for info in remote.members.values()]
    cluster = Cluster.write(backend, remote.cluster_id, members)
    return _create(config, wal_dir, snap_dir, backend, cluster, member_id, SnapshotMeta())


def _create(
    config: Config,
    wal_dir: Path,
    snap_dir: Path,
    backend: Backend,
    cluster: Cluster,
    member_id: int,
    applied: SnapshotMeta,
) -> tuple[State, Wal]:
    segment_bytes = UNSYNCED_SEGMENT_BYTES if config.unsafe_no_fsync else SEGMENT_BYTES
    wal, recovered = create_and_open(wal_dir, backend, cluster, member_id, applied, segment_bytes)
    with ExitStack() as opened:
        opened.callback(backend.close)
        opened.callback(wal.close)
        header = read_header(wal_dir, recovered.metadata)
        identity = identity_file.for_start(config, snap_dir, cluster, header, recovered.entries)
        opened.pop_all()
    return State(member_id, cluster, backend, snap_dir, recovered, applied, identity, True), wal


def _join(
    config: Config, snap_dir: Path, incarnation: DirectoryIncarnation | None = None
) -> tuple[int, Remote]:
    # Imported late, so that other starts need no grpcio.
    from kvstore.server.bootstrap.self_join import join

    joined = join(config, incarnation)
    (snap_dir / JOINING).touch()
    sync_directory(str(snap_dir))
    return joined


def _empty_backend(snap_dir: Path) -> LmdbBackend:
    remove_leftovers(snap_dir)
    for name in ("db", "db-lock", identity_file.NAME):
        (snap_dir / name).unlink(missing_ok=True)
    sync_directory(str(snap_dir))
    return LmdbBackend(str(snap_dir / "db"))


def remove_leftovers(snap_dir: Path) -> None:
    """Remove what a crash left behind: unfinished snapshots, a packed copy of the backend."""
    for path in snap_dir.iterdir():
        if _LEFTOVER.fullmatch(path.name) and path.is_file():
            path.unlink()
            log.info("removed an unfinished file", extra={"path": str(path)})
