"""The identity of a data directory: its cluster's incarnation, and its own incarnation.

The data directory and the peer protocol both hold these values as UTF-8 JSON. The `decode`
functions raise ValueError for anything else.
"""

import json
from dataclasses import dataclass, fields
from enum import Enum, auto
from typing import Any, Final

from kvstore.server.membership.incarnation import (
    DirectoryIncarnation,
    parse_dir_incarnation,
    parse_pair,
    parse_uint64,
)
from kvstore.server.membership.terms import Position
from raft import EntryTerm

NO_DATA: Final = ""
"""The seed (digest of the initial data) of a cluster that begins empty."""
FORCED: Final = "forced"
"""The seed after ``--force-new-cluster``. It differs from every new directory's seed."""
MAX_EARLIER_NONCES: Final = 64
"""How many of its previous incarnations a directory remembers."""
WHOLE_CLUSTER: Final = 0
"""The receiver of a pledge that goes to a cluster incarnation. No member has this id."""
INTRODUCTION_TTL_S: Final = 3.0
"""How long an introduction stays valid. Unconnected members resend theirs ten times a second."""
_NO_ENTRY: Final = Position(0, EntryTerm(0))


class Relation(Enum):
    """How a peer's data relates to this member's data."""

    SAME_LOG = auto()  # one member's committed log is a prefix of the other's
    UNKNOWN = auto()  # nothing shows a difference so far
    FORKED = auto()
    OTHER_SEED = auto()  # one member is not admitted yet, and their initial data differs
    OTHER_CLUSTER_INCARNATION = auto()
    OTHER_CLUSTER = auto()

    @property
    def may_share_cluster(self) -> bool:
        return self in (Relation.SAME_LOG, Relation.UNKNOWN, Relation.FORKED)


@dataclass(frozen=True, slots=True)
class ClusterIncarnation:
    """One bootstrap of a cluster. It tells apart clusters whose flags give the same cluster id.

    Attributes:
        id: a random number.
        inherited: the cluster was founded by a release without identities.
        seed: a digest of the cluster's initial data.
        founders: (member id, nonce) of the directories that are admitted from the start.
        founded_ms: the Unix time of the founding, which a forced cluster keeps. It is 0 if a
            release up to 0.12.0 has founded the cluster, or has passed on or stored this value.
    """

    id: int
    inherited: bool = False
    seed: str = NO_DATA
    founders: tuple[tuple[int, int], ...] = ()
    founded_ms: int = 0


UNNAMED: Final = ClusterIncarnation(0, inherited=True)
"""The incarnation of a cluster from a release without identities, until its log gives it an id."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity that a data directory stores.

    Attributes:
        directory: a random id, also in the WAL's header; 0 if an earlier release created the WAL.
        cluster_incarnation: None until the directory is admitted. It stays out of Raft until then.
        seed: a digest of the data with which it would found a cluster; None if it joins a cluster.
        pledge: (member id, nonce) of the founder that it has voted for, or (`WHOLE_CLUSTER`, id) of
            the cluster incarnation that it has met; see `identity.founding`.
        urls: the peer URLs that it advertises.
        moved: the URLs have changed since its last recorded start, so it may be a clone.
        earlier: the nonces of its previous incarnations, latest first. Numbers would not suffice: a
            clone that is a sole voter can commit incarnations alone, and overtake the original.
        provisional: it was admitted with half a vote, and has yet to apply its own incarnation.
        forced: ``--force-new-cluster`` has acted, and every start since has had that flag.
    """

    directory: int
    dir_incarnation: DirectoryIncarnation
    cluster_incarnation: ClusterIncarnation | None
    seed: str | None = None
    pledge: tuple[int, int] | None = None
    urls: tuple[str, ...] = ()
    moved: bool = False
    earlier: tuple[int, ...] = ()
    provisional: bool = False
    forced: bool = False

    @property
    def met_cluster(self) -> int:
        """The id of the committed cluster incarnation that this directory is bound to, or 0."""
        return self.pledge[1] if self.pledge and self.pledge[0] == WHOLE_CLUSTER else 0

    @property
    def founded_ms(self) -> int:
        """When this directory's cluster was founded; 0 if that is unknown."""
        return self.cluster_incarnation.founded_ms if self.cluster_incarnation else 0

    @property
    def is_unused(self) -> bool:
        """Whether the directory has no data, and has never taken part in a cluster."""
        return self.cluster_incarnation is None and not self.seed

    def is_superseded_by(self, recorded: DirectoryIncarnation | None) -> bool:
        """Return whether the recorded incarnation shows that another directory has taken over."""
        age = self.dir_incarnation.number - recorded.number if recorded else 0
        if recorded is not None and 0 < age <= len(self.earlier):
            return self.earlier[age - 1] != recorded.nonce
        return self.dir_incarnation.is_superseded_by(recorded)

    def is_recorded_by(self, recorded: DirectoryIncarnation | None) -> bool:
        """Return whether `recorded` belongs to this directory or a successor, not a predecessor."""
        oldest = self.dir_incarnation.number - len(self.earlier)
        return recorded is not None and recorded.number >= oldest

    def is_id_taken(self, recorded: DirectoryIncarnation | None, started: bool) -> bool:
        """Return whether the member list gives this directory's member id to another directory."""
        is_new = self.cluster_incarnation is None
        started_elsewhere = started and is_new and recorded != self.dir_incarnation
        return started_elsewhere or self.is_superseded_by(recorded)

    def relation_to(self, other: Identity) -> Relation:
        """Return why two directories can never be in the same cluster, or else UNKNOWN."""
        if self.cluster_incarnation is None or other.cluster_incarnation is None:
            seeds = {
                each.cluster_incarnation.seed if each.cluster_incarnation else each.seed
                for each in (self, other)
            }
            return Relation.OTHER_SEED if len(seeds - {None}) > 1 else Relation.UNKNOWN
        if UNNAMED in (self.cluster_incarnation, other.cluster_incarnation):
            # One of the two has yet to learn the incarnation's id.
            same = self.cluster_incarnation.inherited and other.cluster_incarnation.inherited
        else:
            same = self.cluster_incarnation.id == other.cluster_incarnation.id
        return Relation.UNKNOWN if same else Relation.OTHER_CLUSTER_INCARNATION


@dataclass(frozen=True, slots=True)
class Introduction:
    """The identity handshake's message: the sender's identity, and its view of the receiver.

    Attributes:
        process: the nonce of the sender's process.
        recorded: the directory incarnation that the sender's member list has for the receiver's id.
        granted: the nonce to which the sender has granted that id outside the log, or 0.
        voters: the number of voters in the sender's configuration.
        started: a member with the receiver's id has published its name and URLs.
        removed: the receiver's id was permanently removed.
        connected: the nonce of the process that is connected to the sender under that id, or 0.
        committed: the sender's last committed entry.
        requested_entry: the sender's entry at the commit index that the receiver reported last.
        has_quorum: the sender has a leader, and is connected to a quorum without the receiver.
            None if that is unknown.
        elsewhere: (member id, URL) of the sender's accepted peers, for a receiver that has moved.
        offered: the nonce of the directory that the sender admits provisionally, or 0. Releases up
            to 0.7.0 omit this field and the next.
        logged: the last incarnation of the receiver's id in the sender's log, unless `started`.
        has_data: the sender's store may have been written to. Releases up to 0.12.0 omit this.
    """

    identity: Identity
    process: int
    recorded: DirectoryIncarnation | None = None
    granted: int = 0
    voters: int = 0
    started: bool = False
    removed: bool = False
    connected: int = 0
    committed: Position = _NO_ENTRY
    requested_entry: Position | None = None
    has_quorum: bool | None = None
    elsewhere: tuple[tuple[int, str], ...] = ()
    offered: int = 0
    logged: DirectoryIncarnation | None = None
    has_data: bool = True


WITHOUT_IDENTITY: Final = Introduction(Identity(0, DirectoryIncarnation(0, 0), UNNAMED), process=0)
"""The placeholder introduction for a peer from another cluster."""


_JSON_KEYS: Final = {
    "cluster_incarnation": "history",
    "dir_incarnation": "claim",
    "requested_entry": "answer",
}
"""Field name -> JSON key, for fields that the released format names differently."""


def encode(value: Identity | Introduction) -> bytes:
    return json.dumps(value, default=_as_record, separators=(",", ":")).encode()


def _as_record(value: Identity | Introduction | ClusterIncarnation) -> dict[str, object]:
    names = (field.name for field in fields(value))
    return {_JSON_KEYS.get(name, name): getattr(value, name) for name in names}


def decode_identity(data: bytes) -> Identity:
    try:
        return _parse_identity(json.loads(data))
    except (KeyError, TypeError, RecursionError) as error:
        raise ValueError(f"not an identity: {error!r}") from None


def decode_introduction(data: bytes) -> Introduction:
    try:
        record = json.loads(data)
        return Introduction(
            _parse_identity(record["identity"]),
            parse_uint64(record["process"]),
            _parse_optional_incarnation(record["recorded"]),
            parse_uint64(record["granted"]),
            parse_uint64(record["voters"]),
            bool(record["started"]),
            bool(record["removed"]),
            parse_uint64(record["connected"]),
            _parse_position(record["committed"]),
            None if record["answer"] is None else _parse_position(record["answer"]),
            bool(record["has_quorum"]),
            tuple((parse_uint64(member), str(url)) for member, url in record["elsewhere"]),
            parse_uint64(record.get("offered", 0)),
            _parse_optional_incarnation(record.get("logged")),
            bool(record.get("has_data", True)),
        )
    except (KeyError, TypeError, RecursionError) as error:
        raise ValueError(f"not an introduction: {error!r}") from None


def _parse_identity(record: Any) -> Identity:
    incarnation = record["history"]
    seed = record["seed"]
    pledge = record["pledge"]
    return Identity(
        parse_uint64(record["directory"]),
        parse_dir_incarnation(record["claim"]),
        None if incarnation is None else _parse_cluster_incarnation(incarnation),
        None if seed is None else str(seed),
        None if pledge is None else parse_pair(pledge),
        tuple(map(str, record["urls"])),
        bool(record["moved"]),
        tuple(map(parse_uint64, record["earlier"])),
        bool(record.get("provisional")),
        # Releases up to 0.11.0 kept no note, so the flag may be left over in any forced cluster.
        bool(record.get("forced", incarnation is not None and incarnation["seed"] == FORCED)),
    )


def _parse_optional_incarnation(record: Any) -> DirectoryIncarnation | None:
    return None if record is None else parse_dir_incarnation(record)


def _parse_cluster_incarnation(record: Any) -> ClusterIncarnation:
    founders = tuple(map(parse_pair, record["founders"]))
    inherited = bool(record["inherited"])
    seed = str(record["seed"])
    founded_ms = parse_uint64(record.get("founded_ms", 0))
    return ClusterIncarnation(parse_uint64(record["id"]), inherited, seed, founders, founded_ms)


def _parse_position(record: Any) -> Position:
    index, term = parse_pair(record)
    return Position(index, EntryTerm(term))
