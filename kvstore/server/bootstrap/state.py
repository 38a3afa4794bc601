"""A member's state at startup, and the metadata in its WAL's header."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.server.bootstrap import identity_file
from kvstore.server.config.config import Config
from kvstore.server.identity.values import Identity
from kvstore.server.members.cluster import Cluster
from kvstore.server.mvcc.contents import Contents
from kvstore.server.storage.backend.contract import (
    Backend,
)
from kvstore.server.storage.errors import StorageError
from kvstore.server.storage.wal.log import Recovered, Wal
from raft import SnapshotMeta

PLAN: Final = "kvstore-adoption.json"
"""The file in ``member/snap`` that lists the renames of an `adoption`, until they are done."""


@dataclass(slots=True)
class State:
    member_id: int
    cluster: Cluster
    backend: Backend
    snap_dir: Path
    recovered: Recovered
    applied: SnapshotMeta
    fresh: bool
    contents: Contents | None = None
    """The store's contents, if the reader process has loaded them. The store takes ownership."""
    end_join: Callable[[], None] | None = None
    """Set while a joining learner awaits its promotion. Call it after the promotion."""
    identity: Identity | None = None
    """None only in simulations, whose members cannot be mistaken for each other."""


def identify(config: Config, wal_dir: Path, state: State, wal: Wal) -> tuple[State, Wal]:
    """Set `state.identity`. If that fails, close the WAL and the backend."""
    with closed_on_error(state, wal):
        metadata = read_header(wal_dir, state.recovered.metadata)
        state.identity = identity_file.for_start(
            config,
            state.snap_dir,
            state.cluster,
            state.member_id,
            directory=metadata.directory,
            seed=metadata.seed,
            entries=state.recovered.entries,
        )
    return state, wal


@contextmanager
def closed_on_error(state: State, wal: Wal) -> Iterator[None]:
    try:
        yield
    except BaseException:
        wal.close()
        state.backend.close()
        raise


class Header(NamedTuple):
    """The WAL's metadata. Earlier releases omit `directory` and `seed` (see `Identity`)."""

    member_id: int
    cluster_id: int
    directory: int
    seed: str | None


def read_header(wal_dir: Path, raw: bytes) -> Header:
    try:
        record = json.loads(raw)
        ids = int(record["member_id"]), int(record["cluster_id"])
        return Header(*ids, int(record.get("directory", 0)), record.get("seed"))
    except (ValueError, KeyError, TypeError):
        raise StorageError(f"{wal_dir}: the log was not written by this server") from None
