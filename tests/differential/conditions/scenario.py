"""Draws a scenario from a seed: conditions that last, and one event that happens under them.

A condition names its members by the roles that they have when it begins. It then stays with those
members, even if the leader changes.
"""

import math
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum


class Kind(StrEnum):
    """Each value describes a condition, and so gives the unit of its severity."""

    SLOW_SYNCS = "syncs of {:g} s"
    SLOW_LINKS = "link delays of {:g} s each way"
    LOSSY_LINKS = "link losses of {:.0%}"
    CUT_OUTGOING = "a cut to {:g} of the peers"
    CUT_INCOMING = "a cut from {:g} of the peers"
    SLOW_PROCESS = "repeated pauses of {:g} s"


CUTS = (Kind.CUT_OUTGOING, Kind.CUT_INCOMING)
LINK_KINDS = (Kind.SLOW_LINKS, Kind.LOSSY_LINKS, *CUTS)
SEVERITIES = {
    Kind.SLOW_SYNCS: (0.05, 2.0, 8.0),
    Kind.SLOW_LINKS: (0.02, 0.8, 2.5),
    Kind.LOSSY_LINKS: (0.02, 0.5, 0.9),
    Kind.SLOW_PROCESS: (0.05, 1.2, 5.0),
}
"""The least, the most likely and the greatest severity. Servers differ most near their timeouts."""


class Scope(StrEnum):
    LEADER = "the leader"
    FOLLOWER = "a follower"
    MAJORITY = "a majority with the leader"
    FOLLOWERS = "a majority without the leader"
    ALL = "all"
    """Includes a member that is added later."""

    def select(self, founders: Sequence[int]) -> Sequence[int]:
        """Select among the founders, of which the first is the leader."""
        majority = len(founders) // 2 + 1
        return {
            Scope.LEADER: founders[:1],
            Scope.FOLLOWER: founders[1:2],
            Scope.MAJORITY: founders[:majority],
            Scope.FOLLOWERS: founders[1 : majority + 1],
            Scope.ALL: founders,
        }[self]


class Event(StrEnum):
    NONE = "no event"
    KILL_LEADER = "kill the leader"
    RESTART = "restart all"
    FOUND = "found the cluster"
    """Nobody leads yet, so the first founder takes the leader's conditions."""
    ADD = "add a member"
    REMOVE = "remove a member"
    REPLACE = "replace a member"
    SNAPSHOT = "need a follower that needs a snapshot"


@dataclass(frozen=True, slots=True)
class Condition:
    kind: Kind
    severity: float
    scope: Scope

    def __str__(self) -> str:
        return f"{self.kind.format(self.severity)} on {self.scope}"


@dataclass(frozen=True, slots=True)
class Scenario:
    seed: int
    founders: int
    conditions: tuple[Condition, ...]
    event: Event
    election_ms: int = 1000

    @property
    def flags(self) -> tuple[str, ...]:
        """The flags of both servers."""
        compaction = ("--snapshot-count=100",) if self.event is Event.SNAPSHOT else ()
        return (f"--election-timeout={self.election_ms}", *compaction)

    def has(self, *kinds: Kind) -> bool:
        return any(condition.kind in kinds for condition in self.conditions)

    def __str__(self) -> str:
        return (
            f"seed {self.seed} (cluster of {self.founders}, election timeout {self.election_ms} ms;"
            f" {' and '.join(map(str, self.conditions))}; {self.event})"
        )


def draw(seed: int) -> Scenario:
    """Return a scenario that every server would survive without its conditions."""
    source = random.Random(seed)
    founders = _pick(source, {1: 1, 2: 1, 3: 14, 5: 4})
    events = {Event.NONE: 2, Event.RESTART: 3, Event.FOUND: 3, Event.ADD: 2}
    if founders > 1:
        events |= {Event.REMOVE: 1}
    if founders > 2:
        events |= {Event.KILL_LEADER: 5, Event.REPLACE: 2, Event.SNAPSHOT: 3}
    event = _pick(source, events)
    kinds = {Kind.SLOW_SYNCS: 7, Kind.SLOW_PROCESS: 3}
    if founders > 1:
        kinds |= {Kind.SLOW_LINKS: 4, Kind.LOSSY_LINKS: 2}
    # A cut within a bare quorum stops every server, which shows nothing.
    has_bare_quorum = event is Event.SNAPSHOT or (
        founders == 3 and event in (Event.KILL_LEADER, Event.REMOVE, Event.REPLACE)
    )
    if founders > 2 and not has_bare_quorum:
        kinds |= dict.fromkeys(CUTS, 3)
    conditions = []
    for _ in range(_pick(source, {1: 3, 2: 1})):
        kind = _pick(source, kinds)
        del kinds[kind]
        conditions.append(_draw_condition(source, kind, founders, event))
    election_ms = _pick(source, {500: 2, 1000: 15, 2500: 2, 5000: 1})
    return Scenario(seed, founders, tuple(conditions), event, election_ms)


def _draw_condition(source: random.Random, kind: Kind, founders: int, event: Event) -> Condition:
    scopes = {Scope.FOLLOWER: 2}
    if event is not Event.KILL_LEADER:  # the condition would end with the leader
        scopes |= {Scope.LEADER: 2}
    if kind in CUTS:
        peers = source.randint(2 if event is Event.KILL_LEADER else 1, founders - 1)
        return Condition(kind, peers, _pick(source, scopes))
    if founders > 2:
        scopes |= {Scope.MAJORITY: 1, Scope.FOLLOWERS: 1}
    scope = _pick(source, scopes | {Scope.ALL: 5}) if founders > 1 else Scope.ALL
    least, likely, greatest = map(math.log, SEVERITIES[kind])
    return Condition(kind, round(math.exp(source.triangular(least, greatest, likely)), 2), scope)


def _pick[T](source: random.Random, weights: Mapping[T, int]) -> T:
    return source.choices(list(weights), list(weights.values()))[0]
