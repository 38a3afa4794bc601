"""Make the first state of a member durable."""

from __future__ import annotations

import json
from pathlib import Path

from kvstore.server.bootstrap import identity_file
from kvstore.server.members.cluster import Cluster
from kvstore.server.node.member import store_applied
from kvstore.server.storage.backend.contract import Backend, store_format
from kvstore.server.storage.wal.log import SEGMENT_BYTES, Recovered, Wal
from raft import HardState, SnapshotMeta, untagged


def create_at(
    wal_dir: Path, backend: Backend, cluster: Cluster, member_id: int, position: SnapshotMeta
) -> None:
    """Commit the backend, then create a log that begins after `position`. Raises StorageError."""
    create_and_open(wal_dir, backend, cluster, member_id, position)[0].close()


def create_and_open(
    wal_dir: Path,
    backend: Backend,
    cluster: Cluster,
    member_id: int,
    position: SnapshotMeta,
    segment_bytes: int = SEGMENT_BYTES,
) -> tuple[Wal, Recovered]:
    """Like `create_at`, but return what `Wal.open` would, which saves reading the empty log."""
    store_format(backend)
    store_applied(backend, position)
    backend.commit()
    is_founder = position.index > 0
    alone = len(cluster.members) == 1
    header = {
        "member_id": member_id,
        "cluster_id": cluster.cluster_id,
        "directory": identity_file.draw(),
        "seed": identity_file.seed_of(backend, alone=alone) if is_founder else None,
    }
    metadata = json.dumps(header).encode()
    hard_state = HardState(term=untagged(position.term), vote=0, commit=position.index)
    wal = Wal.create(
        str(wal_dir),
        metadata,
        hard_state=hard_state,
        snapshot=position,
        segment_bytes=segment_bytes,
    )
    return wal, Recovered(metadata, hard_state, position, [])
