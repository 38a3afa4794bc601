"""The members of the cluster as of the applied log, stored in the backend's MEMBERS table.

Value format: one UTF-8 JSON object per member, under its id (8 bytes, big-endian). JSON is used
because a record is written only a few times in a cluster's lifetime, and is useful to read when
something went wrong. A removed member's record becomes ``{"removed": true}`` and stays, so its id
is barred forever (CLU-05). Raft's ``ConfState`` says who votes; this module has names and addresses
(CLU-01).

Changes are checked against the list alone, so every member refuses the same entries.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from kvstore.api.errors import (
    MEMBER_EXIST,
    MEMBER_NOT_ENOUGH_STARTED,
    MEMBER_NOT_FOUND,
    MEMBER_NOT_LEARNER,
    PEER_URL_EXIST,
    TOO_MANY_LEARNERS,
    EtcdError,
)
from kvstore.pb import rpc_pb2
from kvstore.server.formats import LEVELS, OLDEST_LEVEL
from kvstore.server.membership.ids import compute_cluster_id, compute_member_id
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.membership.terms import AppliedTerms
from kvstore.server.storage.backend.contract import MEMBERS, META, Backend, Readable

_CLUSTER_ID = b"cluster_id"
_LEVEL = b"cluster_level"
_FIRST_NONCE = b"first_token"


@dataclass(frozen=True, slots=True)
class MemberInfo:
    """One member. It has an empty name and no client URLs until it has started (CLU-01)."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False
    dir_incarnation: DirectoryIncarnation | None = None
    """The last recorded incarnation (start) of this member's data directory."""

    @property
    def started(self) -> bool:
        """Whether the member has published its name and client URLs."""
        return bool(self.name)

    def to_pb(self) -> rpc_pb2.Member:
        return rpc_pb2.Member(
            ID=self.id,
            name=self.name,
            peerURLs=self.peer_urls,
            clientURLs=self.client_urls,
            isLearner=self.is_learner,
        )


def load_members(backend: Readable) -> list[MemberInfo]:
    """Read the members from a backend, in the order of their ids."""
    return [
        MemberInfo(
            member_id,
            record["name"],
            tuple(record["peer_urls"]),
            tuple(record["client_urls"]),
            record["is_learner"],
            DirectoryIncarnation(*record["claim"]) if "claim" in record else None,
        )
        for member_id, record in _records(backend)
        if "removed" not in record
    ]


def load_level(backend: Readable) -> int:
    """Read the cluster level from a backend, or 0 if no leader has set it yet."""
    return int(backend.get(META, _LEVEL) or 0)


def load_removed(backend: Readable) -> set[int]:
    """Read the ids of removed members, which may never be used again."""
    return {member_id for member_id, record in _records(backend) if "removed" in record}


def _records(backend: Readable) -> Iterator[tuple[int, dict[str, Any]]]:
    for key, value in backend.scan(MEMBERS, b"", None):
        yield int.from_bytes(key, "big"), json.loads(bytes(value))


class Cluster:
    """The member list, changed only by applied log entries.

    Attributes:
        cluster_id: fixed at bootstrap, never 0.
        members: member id -> MemberInfo.
        removed: ids of former members, and of refused additions.
        decided_level: the highest level that a leader has decided on; 0 if none has yet.
        level: the cluster level (`formats`), at least `OLDEST_LEVEL`. It never goes back.
        first_nonce: the nonce of the first recorded directory incarnation, or 0. A cluster from an
            earlier release takes it as the id of its incarnation.
        terms: the terms of the applied entries.
    """

    def __init__(self, backend: Backend, cluster_id: int) -> None:
        self._backend = backend
        self.cluster_id = cluster_id
        self.members: dict[int, MemberInfo] = {}
        self.removed: set[int] = set()
        self.decided_level = 0
        self.level = OLDEST_LEVEL
        self.first_nonce = 0
        self.terms = AppliedTerms(backend)

    @property
    def version(self) -> str:
        """The cluster version ("3.6.0"), or "" until the leader has decided (HTP-06)."""
        return LEVELS[self.level] if self.decided_level else ""

    @classmethod
    def bootstrap(
        cls, backend: Backend, initial: Mapping[str, tuple[str, ...]], nonce: str
    ) -> Cluster:
        """Write the first member list of a new cluster, from the flags: name -> peer URLs.

        If the backend came from another cluster's snapshot, its member list is dropped.
        """
        infos = [MemberInfo(compute_member_id(urls, nonce), "", urls) for urls in initial.values()]
        return cls.write(backend, compute_cluster_id(info.id for info in infos), infos)

    @classmethod
    def write(cls, backend: Backend, cluster_id: int, members: Iterable[MemberInfo]) -> Cluster:
        """Write a member list, replacing any that the backend holds."""
        for key, _ in backend.scan(MEMBERS, b"", None):
            backend.delete(MEMBERS, key)
        backend.delete(META, _LEVEL)
        if backend.get(META, _FIRST_NONCE):
            backend.delete(META, _FIRST_NONCE)
        cluster = cls(backend, cluster_id)
        cluster.terms.delete()
        backend.put(META, _CLUSTER_ID, cluster_id.to_bytes(8, "big"))
        for info in members:
            cluster._store(info)
        return cluster

    @classmethod
    def load(cls, backend: Backend) -> Cluster | None:
        """Read the member list. Returns None if the backend has none."""
        raw = backend.get(META, _CLUSTER_ID)
        if raw is None:
            return None
        cluster = cls(backend, int.from_bytes(raw, "big"))
        cluster.restore(backend)
        return cluster

    def restore(self, backend: Backend) -> None:
        """Load everything again, after a snapshot replaced the backend."""
        self._backend = backend
        self._set_level(load_level(backend))
        self.members = {info.id: info for info in load_members(backend)}
        self.removed = load_removed(backend)
        self.first_nonce = int(backend.get(META, _FIRST_NONCE) or 0)
        self.terms = AppliedTerms(backend)
        self.terms.load()

    def _store(self, info: MemberInfo) -> None:
        self.members[info.id] = info
        record: dict[str, object] = {
            "name": info.name,
            "peer_urls": info.peer_urls,
            "client_urls": info.client_urls,
            "is_learner": info.is_learner,
        }
        if info.dir_incarnation is not None:
            record["claim"] = info.dir_incarnation
        self._put(info.id, record)

    def _put(self, member_id: int, record: dict[str, object]) -> None:
        self._backend.put(MEMBERS, member_id.to_bytes(8, "big"), json.dumps(record).encode())

    def voters(self) -> list[MemberInfo]:
        return [info for info in self.members.values() if not info.is_learner]

    # Changes from log entries.

    def add(self, info: MemberInfo, max_learners: int) -> None:
        """Apply an addition, with its proposer's limit on learners.

        If the addition is refused, its id is barred. The log may contain the entry twice
        (`node.conf_changes`), and the second copy must not succeed after the caller was told that
        nothing happened.

        Raises: MEMBER_NOT_FOUND for a barred id, otherwise the errors of `check_add`.
        """
        if info.id in self.removed:
            raise EtcdError(MEMBER_NOT_FOUND)
        try:
            self.check_add(info, max_learners)
        except EtcdError:
            if info.id not in self.members:
                self._bar(info.id)
            raise
        self._store(info)

    def check_add(self, info: MemberInfo, max_learners: int) -> None:
        """Raise MEMBER_EXIST, PEER_URL_EXIST (CLU-04) or TOO_MANY_LEARNERS (CLU-06)."""
        if info.id in self.members:
            raise EtcdError(MEMBER_EXIST)
        self._check_urls_free(info.id, info.peer_urls)
        learners = len(self.members) - len(self.voters())
        if info.is_learner and learners >= max_learners:
            raise EtcdError(TOO_MANY_LEARNERS)

    def remove(self, member_id: int) -> None:
        """Apply a removal. The id is barred from now on (CLU-09).

        Raises: MEMBER_NOT_FOUND; MEMBER_NOT_ENOUGH_STARTED for the last voter.
        """
        if not self.get(member_id).is_learner and len(self.voters()) == 1:
            raise EtcdError(MEMBER_NOT_ENOUGH_STARTED)
        del self.members[member_id]
        self._bar(member_id)

    def _bar(self, member_id: int) -> None:
        self.removed.add(member_id)
        self._put(member_id, {"removed": True})

    def promote(self, member_id: int) -> None:
        """Make a learner a voter (CLU-13). Raises MEMBER_NOT_FOUND, MEMBER_NOT_LEARNER."""
        info = self.get(member_id)
        if not info.is_learner:
            raise EtcdError(MEMBER_NOT_LEARNER)
        self._store(replace(info, is_learner=False))

    def update(self, member_id: int, peer_urls: tuple[str, ...]) -> None:
        """Replace a member's peer URLs (CLU-12). Raises MEMBER_NOT_FOUND, PEER_URL_EXIST."""
        info = self.get(member_id)
        self._check_urls_free(member_id, peer_urls)
        self._store(replace(info, peer_urls=peer_urls))

    def get(self, member_id: int) -> MemberInfo:
        """Return a member. Raises MEMBER_NOT_FOUND for an unknown or removed one."""
        info = self.members.get(member_id)
        if info is None:
            raise EtcdError(MEMBER_NOT_FOUND)
        return info

    def _check_urls_free(self, member_id: int, peer_urls: tuple[str, ...]) -> None:
        others = (info.peer_urls for info in self.members.values() if info.id != member_id)
        if not set(peer_urls).isdisjoint(url for urls in others for url in urls):
            raise EtcdError(PEER_URL_EXIST)

    def publish(self, member_id: int, name: str, client_urls: tuple[str, ...]) -> None:
        """Apply a member's announcement of its name and client URLs (CLU-16)."""
        info = self.members.get(member_id)
        if info is not None:
            self._store(replace(info, name=name, client_urls=client_urls))

    def record_dir_incarnation(
        self, member_id: int, incarnation: DirectoryIncarnation, new: bool
    ) -> None:
        """Apply a directory's new incarnation, unless another directory has the member id.

        Args:
            new: the directory has yet to be admitted, so it must not take a started member's id.
        """
        info = self.members.get(member_id)
        if info is None or (new and info.started):
            return
        if incarnation.is_superseded_by(info.dir_incarnation):
            return
        self._store(replace(info, dir_incarnation=incarnation))
        if not self.first_nonce:
            self.first_nonce = incarnation.nonce
            self._backend.put(META, _FIRST_NONCE, str(incarnation.nonce).encode())

    def raise_level(self, level: int) -> None:
        """Apply a cluster level entry. The level never decreases."""
        self._set_level(max(level, self.decided_level))
        self._backend.put(META, _LEVEL, str(self.decided_level).encode())

    def _set_level(self, decided_level: int) -> None:
        self.decided_level = decided_level
        self.level = max(decided_level, OLDEST_LEVEL)

    def level_due(self, supported: Mapping[int, int]) -> int | None:
        """Return the cluster level that the leader should propose now, or None if none is due.

        Args:
            supported: member id -> highest level that it supports, for the connected members. An
                absent member may come back with an older version, so it holds the level down.
        """
        lowest = min(supported.get(member, self.level) for member in self.members)
        return lowest if lowest > self.decided_level else None

    def to_pb(self) -> list[rpc_pb2.Member]:
        return [info.to_pb() for _, info in sorted(self.members.items())]
