"""The rule by which a server serves under a condition.

Each member has a client that repeats a *round*: a put, and then a linearizable read. A member
serves once STREAK or more rounds in a row have succeeded, over at least STEADY_S. Only rounds that
begin after the event count. A cluster serves if any member does within `bound_s`. If the event
brings a new or lagging member, that member must serve.
"""

import itertools
from collections.abc import Iterable
from dataclasses import dataclass, field

from tests.differential.conditions.scenario import Event

STREAK = 3
STEADY_S = 5.0
BOUND_S = 60.0


def bound_s(event: Event) -> float:
    """Return the time allowed from the event's beginning. A start takes dozens of syncs."""
    starts_nobody = event in (Event.NONE, Event.KILL_LEADER, Event.REMOVE)
    return BOUND_S if starts_nobody else 2 * BOUND_S


@dataclass(frozen=True, slots=True)
class Round:
    """Times are those of `time.monotonic`. `error` is empty if both requests succeeded."""

    began: float
    ended: float
    error: str = ""


def serving_since(rounds: Iterable[Round], after: float) -> float | None:
    """Return when the first round of a member's first sufficient streak ended, if it has one."""
    counted = (each for each in rounds if each.began >= after)
    for error, group in itertools.groupby(counted, key=lambda each: each.error):
        streak = list(group)
        if not error and len(streak) >= STREAK and streak[-1].ended - streak[0].ended >= STEADY_S:
            return streak[0].ended
    return None


@dataclass(frozen=True, slots=True)
class Verdict:
    """One server's run of a scenario.

    Attributes:
        served_after_s: the time from the event's beginning until it served; None if it did not.
        missing: the keys that a read lacked, although they were acknowledged before it began.
        healed: whether a round succeeded after the conditions ended, which checks the last writes.
        notes: what the operator did and saw.
    """

    served_after_s: float | None
    missing: list[str] = field(default_factory=list)
    healed: bool = True
    notes: list[str] = field(default_factory=list)

    @property
    def recovered(self) -> bool:
        return self.served_after_s is not None

    def __str__(self) -> str:
        if self.missing:
            return f"lost the acknowledged keys {', '.join(self.missing)}"
        text = f"served after {self.served_after_s:.1f} s" if self.recovered else "did not serve"
        return text if self.healed else f"{text}, and was down after the conditions ended"
