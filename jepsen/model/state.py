"""Everything that a client can read from a cluster."""

import math
from bisect import bisect_right
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from jepsen.model.kv import contains
from kvstore.pb.kv_pb2 import Event, KeyValue
from kvstore.pb.rpc_pb2 import Member

EVERYTHING: Final = {"key": b"\0", "range_end": b"\0"}
NEVER_COMPACTED: Final = -1


class Store:
    """The keys at every revision.

    Attributes:
        live: the keys at the newest revision.
        events: the events since the compaction, oldest first, each with its previous value.
    """

    def __init__(self) -> None:
        self.revision = 1
        self.compact_revision = NEVER_COMPACTED
        self.live: dict[bytes, KeyValue] = {}
        self.events: list[Event] = []
        self._versions: dict[bytes, list[tuple[int, KeyValue | None]]] = {}

    def range_at(self, start: bytes, end: bytes, revision: int) -> list[KeyValue]:
        """Return the live keys of a range at a revision, ascending."""
        is_single_key = end in (b"", start + b"\0")
        keys = [start] if is_single_key else sorted(self._versions)
        found = (self._at(key, revision) for key in keys if contains(start, end, key))
        return [kv for kv in found if kv is not None]

    def _at(self, key: bytes, revision: int) -> KeyValue | None:
        versions = self._versions.get(key, [])
        index = bisect_right(versions, revision, key=lambda version: version[0])
        return versions[index - 1][1] if index else None

    def write(self, written: Mapping[bytes, KeyValue | None]) -> None:
        """Apply changes in their order, as one revision. None deletes a key."""
        if written:
            self.revision += 1
        for key, kv in written.items():
            previous = self.live.pop(key, None)
            self._versions.setdefault(key, []).append((self.revision, kv))
            if kv is None:
                tombstone = KeyValue(key=key, mod_revision=self.revision)
                self.events.append(Event(type=Event.DELETE, kv=tombstone, prev_kv=previous))
            else:
                self.live[key] = kv
                self.events.append(Event(type=Event.PUT, kv=kv, prev_kv=previous))

    def forget_compacted(self) -> None:
        """Free the history before the compaction. Open watches may still need it."""
        self.events = [e for e in self.events if e.kv.mod_revision >= self.compact_revision]
        for key, versions in list(self._versions.items()):
            revision, kv = versions[-1]
            if kv is None and revision < self.compact_revision:
                del self._versions[key]

    def keys_of(self, lease: int) -> list[bytes]:
        """Return the keys that are attached to a lease, ascending."""
        return sorted(key for key, kv in self.live.items() if lease and kv.lease == lease)


@dataclass(slots=True)
class Lease:
    ttl_s: int
    renewed_at: float
    """When the grant or the last renewal was sent. The lease lives for `ttl_s` from then."""


@dataclass(slots=True)
class User:
    password: str | None
    """None for a user that cannot log in with a password."""
    roles: set[str] = field(default_factory=set)


Role = dict[tuple[bytes, bytes], int]
"""The type of permission for each key and range end."""


@dataclass(slots=True)
class Auth:
    enabled: bool = False
    users: dict[str, User] = field(default_factory=dict)
    roles: dict[str, Role] = field(default_factory=dict)
    revision: int | None = None
    """The revision that AuthStatus has shown since the last change, if it was asked."""
    past_revision: int = 0
    """The last revision that AuthStatus has shown."""


@dataclass(frozen=True, slots=True)
class Limits:
    """The values of --max-txn-ops and --max-request-bytes."""

    txn_ops: int = 128
    request_bytes: int = 1536 * 1024


@dataclass(slots=True)
class State:
    """The state of a cluster.

    Attributes:
        has_certificate: the client shows a certificate, whose name is not among the users.
        alarms: the member ID and type of each active alarm.
        hashes: the first answer to HashKV, for each revision and compact revision.
        added_at: when the last addition of a member was answered.
        sent_at: when the current request was sent, in seconds.
        answered_at: when its answer came.
    """

    limits: Limits = field(default_factory=Limits)
    has_certificate: bool = False
    store: Store = field(default_factory=Store)
    leases: dict[int, Lease] = field(default_factory=dict)
    auth: Auth = field(default_factory=Auth)
    alarms: set[tuple[int, int]] = field(default_factory=set)
    members: dict[int, Member] = field(default_factory=dict)
    hashes: dict[tuple[int, int], int] = field(default_factory=dict)
    added_at: float = -math.inf
    sent_at: float = 0.0
    answered_at: float = 0.0

    def has_alarm(self, kind: int) -> bool:
        return any(kind == each for _, each in self.alarms)
