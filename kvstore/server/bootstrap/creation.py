"""Make the first state of a member durable, and bind its database to its log."""

import json
from pathlib import Path
from typing import Final

from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.state import Header
from kvstore.server.membership.cluster import Cluster
from kvstore.server.node.applied import store_applied
from kvstore.server.storage.backend.contract import META, Backend, Readable, store_format
from kvstore.server.storage.wal.log import SEGMENT_BYTES, Recovered, Wal
from raft import HardState, SnapshotMeta, untagged

_CREATED: Final = b"created"
"""The META key of [directory id, log index] with which a founder's database was created."""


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
    directory = identity_file.draw()
    if is_founder := position.index > 0:
        backend.put(META, _CREATED, json.dumps([directory, position.index]).encode())
    backend.commit()
    alone = len(cluster.members) == 1
    header = {
        "member_id": member_id,
        "cluster_id": cluster.cluster_id,
        "directory": directory,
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


def is_created_with(tables: Readable, header: Header) -> bool:
    """Return whether a founder's database was created together with the log of this header."""
    raw = tables.get(META, _CREATED)
    return raw is not None and json.loads(bytes(raw))[0] == header.directory


def is_created_for_another_log(tables: Readable, applied: SnapshotMeta, header: Header) -> bool:
    """Return whether a database has applied nothing yet, and was not created with this log.

    The same flags give every founding the same ids and the same first position. Once a database has
    applied an entry, that entry's tagged term identifies its log instead (`raft.rollbacks`).
    """
    raw = tables.get(META, _CREATED)
    has_joined = header.directory and header.seed is None  # its database came from the leader
    if raw is None or has_joined:
        return False
    directory, index = json.loads(bytes(raw))
    return bool(index == applied.index and directory != header.directory)
