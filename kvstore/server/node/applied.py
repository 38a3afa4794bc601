"""The applied position in the backend. Tools read it without importing the whole member."""

import json

from kvstore.server.storage.backend.contract import META, Backend, Readable
from raft import ConfState, SnapshotMeta

APPLIED_KEY = b"applied"


def load_applied(backend: Readable) -> SnapshotMeta | None:
    """Read the position that the backend's data corresponds to: index, term and configuration."""
    raw = backend.get(META, APPLIED_KEY)
    return None if raw is None else decode_applied(bytes(raw))


def decode_applied(raw: bytes) -> SnapshotMeta:
    index, term, *conf = json.loads(raw)
    voters, outgoing, learners, learners_next, auto_leave = conf
    return SnapshotMeta(
        index,
        term,
        ConfState(
            tuple(voters), tuple(outgoing), tuple(learners), tuple(learners_next), auto_leave
        ),
    )


def store_applied(backend: Backend, meta: SnapshotMeta) -> None:
    """Write the applied position, in the same commit as the data it describes."""
    backend.put(META, APPLIED_KEY, json.dumps([meta.index, meta.term, *meta.conf_state]).encode())
