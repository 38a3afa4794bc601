"""The identity of a data directory: the history of its data, and its claim to a member id.

The data directory and the peer protocol both hold these values as UTF-8 JSON. The `decode`
functions raise ValueError for anything else.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from enum import Enum, auto
from typing import Any, Final

from kvstore.server.formats import INCARNATIONS_LEVEL
from kvstore.server.members.incarnation import (
    DirectoryIncarnation,
    parse_dir_incarnation,
    parse_pair,
    parse_uint64,
)
from kvstore.server.members.terms import Position
from raft import EntryTerm

NO_DATA: Final = ""
"""The seed of a cluster that begins empty."""
FORCED: Final = "forced"
"""The seed of a history that ``--force-new-cluster`` began. No founder has it."""
MAX_EARLIER_NONCES: Final = 64
"""How many of its claims a directory remembers, besides the latest."""
INTRODUCTION_TTL_S: Final = 3.0
"""How long an introduction counts. Members that are not connected repeat it ten times a second."""


class Relation(Enum):
    """How the data of a peer relates to that of this member."""

    SAME_LOG = auto()  # the committed entries of one begin with those of the other
    UNKNOWN = auto()  # nothing shows a difference so far
    FORKED = auto()
    OTHER_SEED = auto()  # one has no history yet, and they began with different data
    OTHER_CLUSTER_INCARNATION = auto()
    EARLIER_RELEASE = auto()  # it has no identity, and this member needs it to have one
    OTHER_CLUSTER = auto()

    @property
    def may_share_cluster(self) -> bool:
        return self in (Relation.SAME_LOG, Relation.UNKNOWN, Relation.FORKED)


@dataclass(frozen=True, slots=True)
class ClusterIncarnation:
    """Everything that one founding has led to.

    Attributes:
        id: random.
        inherited: it was founded by a release without identities.
        seed: a digest of the data with which it began.
        founders: (member id, token) of the directories that need no further permission to take
            part.
        level: the cluster level that every member of a named history supports.
    """

    id: int
    inherited: bool = False
    seed: str = NO_DATA
    founders: tuple[tuple[int, int], ...] = ()
    level: int = INCARNATIONS_LEVEL


UNNAMED: Final = ClusterIncarnation(0, inherited=True)
"""The history of a cluster from an earlier release, until all its members are upgraded."""


@dataclass(frozen=True, slots=True)
class Identity:
    """A data directory's record of itself.

    Attributes:
        directory: random, and also in the log's header; 0 if an earlier release created the log.
        cluster_incarnation: None until the directory has been admitted. It takes no part in Raft
            before.
        seed: a digest of the data with which it would found a cluster; None if it joins one.
        pledge: (member id, token) of the founder that it waits for; see `identity.founding`.
        urls: the peer URLs that it advertises.
        moved: they have changed since its last recorded start, as those of a copy do.
        earlier: the tokens of its previous claims, the latest first. A copy that is the only voter
            in its own list can record claims by itself, and so overtake the original's number.
        provisional: it was admitted with half a vote, and has yet to apply its own claim.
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

    def is_superseded_by(self, recorded: DirectoryIncarnation | None) -> bool:
        """Return whether a recorded claim is that of another directory."""
        age = self.dir_incarnation.number - recorded.number if recorded else 0
        if recorded is not None and 0 < age <= len(self.earlier):
            return self.earlier[age - 1] != recorded.nonce
        return self.dir_incarnation.is_superseded_by(recorded)

    def is_recorded_by(self, recorded: DirectoryIncarnation | None) -> bool:
        """Return whether a claim is this directory's or a later one's, and not a predecessor's."""
        return recorded is not None and recorded.number >= self.dir_incarnation.number - len(
            self.earlier
        )

    def is_id_taken(self, recorded: DirectoryIncarnation | None, started: bool) -> bool:
        """Return whether a member id, as a member list has it, belongs to another directory."""
        started_elsewhere = (
            started and self.cluster_incarnation is None and recorded != self.dir_incarnation
        )
        return started_elsewhere or self.is_superseded_by(recorded)

    def relation_to(self, other: Identity) -> Relation:
        """Return why two directories can never be of one cluster, or else UNKNOWN."""
        if self.cluster_incarnation is None or other.cluster_incarnation is None:
            seeds = {
                each.cluster_incarnation.seed if each.cluster_incarnation else each.seed
                for each in (self, other)
            }
            return Relation.OTHER_SEED if len(seeds - {None}) > 1 else Relation.UNKNOWN
        if UNNAMED in (self.cluster_incarnation, other.cluster_incarnation):
            # One has yet to learn the id.
            same = self.cluster_incarnation.inherited and other.cluster_incarnation.inherited
        else:
            same = self.cluster_incarnation.id == other.cluster_incarnation.id
        return Relation.UNKNOWN if same else Relation.OTHER_CLUSTER_INCARNATION


@dataclass(frozen=True, slots=True)
class Introduction:
    """The first message between two members: the sender's identity, and its view of the other id.

    Attributes:
        process: random, drawn at the sender's start.
        recorded: the claim that the sender's member list has for that id.
        granted: the token to which the sender has granted that id outside the log, or 0.
        voters: how many the sender knows.
        started: a member with that id has published itself.
        removed: that id was removed for good.
        connected: the process with that id that the sender is working with, or 0.
        committed: the sender's last committed entry. 0.5.0 sends neither this nor the rest.
        requested_entry: its committed entry at the index that the other member named last.
        has_quorum: it has a leader, and is connected to a quorum without that id.
        elsewhere: (member id, URL) of members that it works with, for a receiver that has moved.
        offered: the token that the sender admits to that id provisionally, or 0. Releases up to
            0.7.0 send neither this nor the next.
        logged: the last claim to that id in the sender's log, if it has not been published.
    """

    identity: Identity
    process: int
    recorded: DirectoryIncarnation | None = None
    granted: int = 0
    voters: int = 0
    started: bool = False
    removed: bool = False
    connected: int = 0
    committed: Position | None = None
    requested_entry: Position | None = None
    has_quorum: bool | None = None
    elsewhere: tuple[tuple[int, str], ...] = ()
    offered: int = 0
    logged: DirectoryIncarnation | None = None


WITHOUT_IDENTITY: Final = Introduction(Identity(0, DirectoryIncarnation(0, 0), UNNAMED), process=0)
"""Stands for a peer that sends no introduction: one of an earlier release or another cluster."""


_JSON_KEYS: Final = {
    "cluster_incarnation": "history",
    "dir_incarnation": "claim",
    "requested_entry": "answer",
}
"""The fields that have another name in the released JSON format."""


def encode(value: Identity | Introduction) -> bytes:
    record = asdict(value, dict_factory=lambda pairs: {_JSON_KEYS.get(k, k): v for k, v in pairs})
    return json.dumps(record, separators=(",", ":")).encode()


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
            _parse_position(record.get("committed")),
            _parse_position(record.get("answer")),
            None if record.get("has_quorum") is None else bool(record["has_quorum"]),
            tuple((parse_uint64(member), str(url)) for member, url in record.get("elsewhere", ())),
            parse_uint64(record.get("offered", 0)),
            _parse_optional_incarnation(record.get("logged")),
        )
    except (KeyError, TypeError, RecursionError) as error:
        raise ValueError(f"not an introduction: {error!r}") from None


def _parse_identity(record: Any) -> Identity:
    cluster_incarnation, seed, pledge = record["history"], record["seed"], record["pledge"]
    return Identity(
        parse_uint64(record["directory"]),
        parse_dir_incarnation(record["claim"]),
        None if cluster_incarnation is None else _parse_cluster_incarnation(cluster_incarnation),
        None if seed is None else str(seed),
        None if pledge is None else parse_pair(pledge),
        tuple(map(str, record["urls"])),
        bool(record["moved"]),
        tuple(map(parse_uint64, record["earlier"])),
        bool(record.get("provisional")),
    )


def _parse_optional_incarnation(record: Any) -> DirectoryIncarnation | None:
    return None if record is None else parse_dir_incarnation(record)


def _parse_cluster_incarnation(record: Any) -> ClusterIncarnation:
    founders = tuple(map(parse_pair, record["founders"]))
    inherited, level = (
        bool(record["inherited"]),
        parse_uint64(record.get("level", INCARNATIONS_LEVEL)),
    )
    return ClusterIncarnation(
        parse_uint64(record["id"]), inherited, str(record["seed"]), founders, level
    )


def _parse_position(record: Any) -> Position | None:
    if record is None:
        return None
    index, term = parse_pair(record)
    return Position(index, EntryTerm(term))
