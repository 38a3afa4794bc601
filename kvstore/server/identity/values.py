"""The identity of a data directory: the history of its data, and its claim to a member id.

The data directory and the peer protocol both hold these values as UTF-8 JSON. The `decode`
functions raise ValueError for anything else.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from enum import Enum, auto
from typing import Any, Final

from kvstore.server.formats import CLAIMS_LEVEL
from kvstore.server.members.claim import Claim, claim_of, number_of, pair_of
from kvstore.server.members.terms import Position
from raft import EntryTerm

NO_DATA: Final = ""
"""The seed of a cluster that begins empty."""
FORCED: Final = "forced"
"""The seed of a history that ``--force-new-cluster`` began. No founder has it."""
EARLIER_CLAIMS: Final = 64
"""How many of its claims a directory remembers, besides the latest."""
SEEN_S: Final = 3.0
"""How long an introduction counts. Members that are not connected repeat it ten times a second."""


class Relation(Enum):
    """How the data of a peer relates to that of this member."""

    SAME_BRANCH = auto()  # the committed entries of one begin with those of the other
    UNKNOWN = auto()  # nothing shows a difference so far
    OTHER_BRANCH = auto()
    OTHER_SEED = auto()  # one has no history yet, and they began with different data
    OTHER_HISTORY = auto()
    EARLIER_RELEASE = auto()  # it has no identity, and this member needs it to have one
    OTHER_CLUSTER = auto()

    @property
    def allows_one_history(self) -> bool:
        return self in (Relation.SAME_BRANCH, Relation.UNKNOWN, Relation.OTHER_BRANCH)


@dataclass(frozen=True, slots=True)
class History:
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
    level: int = CLAIMS_LEVEL


UNNAMED: Final = History(0, inherited=True)
"""The history of a cluster from an earlier release, until all its members are upgraded."""


@dataclass(frozen=True, slots=True)
class Identity:
    """A data directory's record of itself.

    Attributes:
        directory: random, and also in the log's header; 0 if an earlier release created the log.
        history: None until the directory has been admitted. It takes no part in Raft before.
        seed: a digest of the data with which it would found a cluster; None if it joins one.
        pledge: (member id, token) of the founder that it waits for; see `identity.founding`.
        urls: the peer URLs that it advertises.
        moved: they have changed since its last recorded start, as those of a copy do.
        earlier: the tokens of its previous claims, the latest first. A copy that is the only voter
            in its own list can record claims by itself, and so overtake the original's number.
        provisional: it was admitted with half a vote, and has yet to apply its own claim.
    """

    directory: int
    claim: Claim
    history: History | None
    seed: str | None = None
    pledge: tuple[int, int] | None = None
    urls: tuple[str, ...] = ()
    moved: bool = False
    earlier: tuple[int, ...] = ()
    provisional: bool = False

    def is_superseded_by(self, recorded: Claim | None) -> bool:
        """Return whether a recorded claim is that of another directory."""
        back = self.claim.number - recorded.number if recorded else 0
        if recorded is not None and 0 < back <= len(self.earlier):
            return self.earlier[back - 1] != recorded.token
        return self.claim.is_superseded_by(recorded)

    def is_reached_by(self, recorded: Claim | None) -> bool:
        """Return whether a claim is this directory's or a later one's, and not a predecessor's."""
        return recorded is not None and recorded.number >= self.claim.number - len(self.earlier)

    def finds_id_taken(self, recorded: Claim | None, started: bool) -> bool:
        """Return whether a member id, as a member list has it, belongs to another directory."""
        started_elsewhere = started and self.history is None and recorded != self.claim
        return started_elsewhere or self.is_superseded_by(recorded)

    def relation_to(self, other: Identity) -> Relation:
        """Return why two directories can never be of one cluster, or else UNKNOWN."""
        if self.history is None or other.history is None:
            seeds = {each.history.seed if each.history else each.seed for each in (self, other)}
            return Relation.OTHER_SEED if len(seeds - {None}) > 1 else Relation.UNKNOWN
        if UNNAMED in (self.history, other.history):
            same = self.history.inherited and other.history.inherited  # one has yet to learn the id
        else:
            same = self.history.id == other.history.id
        return Relation.UNKNOWN if same else Relation.OTHER_HISTORY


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
        answer: its committed entry at the index that the other member named last.
        has_quorum: it has a leader, and is connected to a quorum without that id.
        elsewhere: (member id, URL) of members that it works with, for a receiver that has moved.
        offered: the token that the sender admits to that id provisionally, or 0. Releases up to
            0.7.0 send neither this nor the next.
        logged: the last claim to that id in the sender's log, if it has not been published.
    """

    identity: Identity
    process: int
    recorded: Claim | None = None
    granted: int = 0
    voters: int = 0
    started: bool = False
    removed: bool = False
    connected: int = 0
    committed: Position | None = None
    answer: Position | None = None
    has_quorum: bool | None = None
    elsewhere: tuple[tuple[int, str], ...] = ()
    offered: int = 0
    logged: Claim | None = None


WITHOUT_IDENTITY: Final = Introduction(Identity(0, Claim(0, 0), UNNAMED), process=0)
"""Stands for a peer that sends no introduction: one of an earlier release or another cluster."""


def encode(value: Identity | Introduction) -> bytes:
    return json.dumps(asdict(value), separators=(",", ":")).encode()


def decode_identity(data: bytes) -> Identity:
    try:
        return _identity(json.loads(data))
    except (KeyError, TypeError, RecursionError) as error:
        raise ValueError(f"not an identity: {error!r}") from None


def decode_introduction(data: bytes) -> Introduction:
    try:
        found = json.loads(data)
        return Introduction(
            _identity(found["identity"]),
            number_of(found["process"]),
            _claim(found["recorded"]),
            number_of(found["granted"]),
            number_of(found["voters"]),
            bool(found["started"]),
            bool(found["removed"]),
            number_of(found["connected"]),
            _position(found.get("committed")),
            _position(found.get("answer")),
            None if found.get("has_quorum") is None else bool(found["has_quorum"]),
            tuple((number_of(member), str(url)) for member, url in found.get("elsewhere", ())),
            number_of(found.get("offered", 0)),
            _claim(found.get("logged")),
        )
    except (KeyError, TypeError, RecursionError) as error:
        raise ValueError(f"not an introduction: {error!r}") from None


def _identity(found: Any) -> Identity:
    history, seed, pledge = found["history"], found["seed"], found["pledge"]
    return Identity(
        number_of(found["directory"]),
        claim_of(found["claim"]),
        None if history is None else _history(history),
        None if seed is None else str(seed),
        None if pledge is None else pair_of(pledge),
        tuple(map(str, found["urls"])),
        bool(found["moved"]),
        tuple(map(number_of, found["earlier"])),
        bool(found.get("provisional")),
    )


def _claim(found: Any) -> Claim | None:
    return None if found is None else claim_of(found)


def _history(found: Any) -> History:
    founders = tuple(map(pair_of, found["founders"]))
    inherited, level = bool(found["inherited"]), number_of(found.get("level", CLAIMS_LEVEL))
    return History(number_of(found["id"]), inherited, str(found["seed"]), founders, level)


def _position(found: Any) -> Position | None:
    if found is None:
        return None
    index, term = pair_of(found)
    return Position(index, EntryTerm(term))
