"""A member's state at startup, and the metadata in its WAL's header."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.server.identity.values import Identity
from kvstore.server.membership.cluster import Cluster
from kvstore.server.migrate.identities import HEADER_DEFAULTS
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
    identity: Identity
    fresh: bool
    contents: Contents | None = None
    """The store's contents, if the reader process has loaded them. The store takes ownership."""
    end_join: Callable[[], None] | None = None
    """Set while a joining learner awaits its promotion. Call it after the promotion."""


@contextmanager
def closed_on_error(state: State, wal: Wal) -> Iterator[None]:
    try:
        yield
    except BaseException:
        wal.close()
        state.backend.close()
        raise


class Header(NamedTuple):
    """The WAL's metadata. `Identity` explains `directory` and `seed`."""

    member_id: int
    cluster_id: int
    directory: int
    seed: str | None


def read_header(wal_dir: Path, raw: bytes) -> Header:
    try:
        record = HEADER_DEFAULTS | json.loads(raw)
        ids = int(record["member_id"]), int(record["cluster_id"])
        return Header(*ids, int(record["directory"]), record["seed"])
    except ValueError, KeyError, TypeError:
        raise StorageError(f"{wal_dir}: the log was not written by this server") from None
