"""The records that all runs under faults share. Times are nanoseconds since the run began."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any


@dataclass(slots=True)
class Fault:
    """A fault in the cluster, from ``start`` to ``end`` (equal if it was instantaneous).

    ``effect`` counts what the fault hit: dropped bytes, failed fsyncs, killed processes. A fault
    without effect tests nothing, and the run reports it. ``may_miss`` says that this depends on the
    machine: a fast disk cannot be slowed down.
    """

    name: str
    targets: list[str]
    start: int
    end: int
    detail: str = ""
    effect: int = 0
    may_miss: bool = False


@dataclass(slots=True)
class Sample:
    """State of the members at one moment: name -> fields of Status, or an error."""

    time: int
    members: dict[str, dict[str, Any]] = field(default_factory=dict)


class Validity(StrEnum):
    """Whether a history keeps a promise. UNKNOWN does not mean valid: the check ran out of budget,
    or there were too few operations."""

    VALID = "valid"
    INVALID = "invalid"
    UNKNOWN = "unknown"


NS_PER_S = 1_000_000_000


@dataclass(slots=True)
class Reign:
    """The time from `start` to `end` (seconds) in which samples show a member leading one term."""

    member: str
    term: int
    start: float
    end: float


def reigns(samples: Sequence[Sample]) -> list[Reign]:
    """Return who led when. If several members claim to lead, the newest term counts."""
    found: list[Reign] = []
    for sample in sorted(samples, key=lambda s: s.time):
        now = sample.time / NS_PER_S
        leaders = [
            (int(fields["term"]), name)
            for name, fields in sample.members.items()
            if "error" not in fields and fields.get("leader") == fields.get("id")
        ]
        if not leaders:
            continue
        term, name = max(leaders)
        if found and (found[-1].member, found[-1].term) == (name, term):
            found[-1].end = now
        else:
            found.append(Reign(name, term, now, now))
    return found


def aim(injected: Fault) -> str:
    """Return a fault's targets and details, and whether it missed."""
    detail = injected.detail
    if not injected.effect:
        detail = f"(hit nothing: {detail})" if detail else "(hit nothing)"
    return f"{', '.join(injected.targets)} {detail}".strip()


Explain = Callable[[str], str]
"""Maps the name of a fault to a description of what it does."""
