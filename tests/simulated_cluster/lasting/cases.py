"""Draws a case from a seed: a cluster, one or two lasting conditions, and one event.

Members are numbered from 0, which leads when the conditions begin. A draw is repeated only if etcd
could not serve in it either. The limits follow from etcd's algorithm, and are not measured here.
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from random import Random
from typing import Final

from kvstore.testing.simulation.machines.streams import RETRANSMIT_S

EVENTS: Final = (
    "none",
    "kill leader",
    "unplug leader",
    "restart",
    "found",
    "add",
    "remove",
    "snapshot",
)
CONDITIONS: Final = ("sync_s", "sync_s", "round_trip_s", "loss", "pause_s", "cuts")
ELECTION_TICKS: Final = 10
HANG_S: Final = 100_000.0
MAX_LOSS: Final = 0.2
MAX_DRAWS: Final = 1000


@dataclass(slots=True)
class Case:
    """One run. Each dictionary maps the affected members to the severity of a condition."""

    seed: int
    event: str
    size: int = 3
    election_s: float = 1.0
    sync_s: dict[int, float] = field(default_factory=dict)
    round_trip_s: dict[int, float] = field(default_factory=dict)
    loss: dict[int, float] = field(default_factory=dict)
    """The share of lost packets. A link is as slow and as lossy as the worse of its ends."""
    pause_s: dict[int, float] = field(default_factory=dict)
    """The process stops for this long after each heartbeat interval of running."""
    cuts: tuple[tuple[int, int], ...] = ()
    """The (sender, receiver) pairs between which no packet passes."""
    victims: tuple[int, ...] = ()
    """The members that the event kills or removes."""
    lagging: int = 1
    """The follower that needs a snapshot, if that is the event."""

    @property
    def request_timeout_s(self) -> float:
        return 5.0 + 2 * self.election_s

    def limit(self, condition: str) -> float:
        """Return the worst severity at which a member must still serve."""
        return {
            # A write through a follower can wait for three syncs.
            "sync_s": min(2 * self.election_s, self.request_timeout_s / 3.5),
            # A new leader of etcd checks its quorum nine ticks after its first heartbeat.
            "round_trip_s": 0.88 * self.election_s,
            "loss": MAX_LOSS,
            "pause_s": self.election_s / 2,
        }[condition]

    def is_able(self, member: int) -> bool:
        """Whether a member is fast enough to count for the quorum."""
        return self._tolerates(member, "sync_s") and self._tolerates(member, "pause_s")

    def _tolerates(self, member: int, condition: str) -> bool:
        return bool(getattr(self, condition).get(member, 0.0) <= self.limit(condition))

    def worst(self, condition: str) -> float:
        """Return the highest severity among the able members."""
        severities: dict[int, float] = getattr(self, condition)
        return max((value for i, value in severities.items() if self.is_able(i)), default=0.0)

    def are_linked(self, one: int, other: int) -> bool:
        return (one, other) not in self.cuts and (other, one) not in self.cuts

    def has_quorum_without(self, victims: Collection[int]) -> bool:
        able = [i for i in range(self.size) if i not in victims and self.is_able(i)]
        return self._most_linked(able) > self.size // 2

    def _most_linked(self, members: Collection[int]) -> int:
        hubs = filter(self.is_able, members)
        return max((sum(self.are_linked(hub, i) for i in members) for hub in hubs), default=0)

    def could_etcd_serve(self) -> bool:
        # The strict reconfiguration check requires connections to a quorum of the larger cluster.
        awake = [i for i in range(self.size) if self._tolerates(i, "pause_s")]
        if self.event == "add" and self._most_linked(awake) <= (self.size + 1) // 2:
            return False
        # Retransmissions that outlast the election timeout keep deposing the leader.
        resent_s = RETRANSMIT_S + self.worst("round_trip_s")
        slow_or_lossy = (self.round_trip_s, self.loss)
        avoidable = any(self.has_quorum_without([*self.victims, *each]) for each in slow_or_lossy)
        if resent_s > self.election_s and not avoidable:
            return False
        # A vote must return within the longest randomized election timeout.
        vote_s = self.worst("sync_s") + self.worst("round_trip_s")
        return vote_s <= 2 * self.election_s and self.has_quorum_without(self.victims)


def draw_case(seed: int) -> Case:
    """Return the case of a seed. Consecutive seeds go through all events."""
    random = Random(f"{seed}/case")
    for _ in range(MAX_DRAWS):
        size, election_s = random.choice((3, 3, 5)), random.choice((0.5, 1.0, 1.0, 1.0, 2.5))
        case = Case(seed, EVENTS[seed % len(EVENTS)], size, election_s)
        _draw_victims(case, random)
        for condition in random.sample(CONDITIONS, random.choice((1, 1, 2))):
            _draw_condition(case, condition, random)
        if case.could_etcd_serve():
            return case
    raise AssertionError(f"seed {seed} draws no case in which etcd could serve")


def _draw_victims(case: Case, random: Random) -> None:
    if case.event in ("kill leader", "unplug leader"):
        case.victims = (0,)
    elif case.event == "remove":
        case.victims = (random.randrange(case.size),)
    elif case.event == "snapshot":
        case.lagging, *others = random.sample(range(1, case.size), 1 + case.size // 2)
        case.victims = tuple(others)


def _draw_condition(case: Case, condition: str, random: Random) -> None:
    members = range(case.size)
    everyone = list(range(case.size + (case.event == "add")))
    majority = random.sample(members, case.size // 2 + 1)
    affected = random.choice(([0], [random.choice(members[1:])], majority, everyone))
    if condition == "cuts":
        links = [(a, b) for a in members for b in members if a != b and {a, b} & {*affected}]
        case.cuts = tuple(sorted(random.sample(links, random.randint(1, case.size))))
        return
    limit = case.limit(condition)
    severity = limit * random.uniform(0.05, 1.0)
    if len(affected) == 1 and condition in ("sync_s", "pause_s"):
        severity = random.choice((severity, limit * random.uniform(1.0, 6.0), HANG_S))
    getattr(case, condition).update(dict.fromkeys(affected, round(severity, 3)))
