"""What became of a cluster after a procedure, and whether it should have recovered."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from enum import StrEnum


@dataclass(frozen=True, slots=True)
class MemberList:
    """The members as one of them lists them, by their numbers in the test cluster."""

    voters: frozenset[int]
    learners: frozenset[int] = frozenset()

    @property
    def members(self) -> frozenset[int]:
        return self.voters | self.learners

    def __str__(self) -> str:
        learners = f", learners {names(self.learners)}" if self.learners else ""
        return f"voters {names(self.voters)}{learners}"


class Quorum(StrEnum):
    """Whether the members with intact data are a majority of the voters."""

    PRESENT = "a quorum runs"
    ABSENT = "no quorum runs"
    DISPUTED = "the lists disagree on whether a quorum runs"


def find_quorum(lists: Mapping[int, MemberList], lost: Set[int], removed: Set[int]) -> Quorum:
    """Judge by the member lists whether a quorum runs.

    Every member that is not lost counts, even if it exits at each start. Otherwise a server could
    pass by exiting.

    Args:
        lists: member -> its list.
        removed: the members whose removal has committed. One that is still listed helps to elect a
            leader, but the others must be a quorum without it afterwards.
    """

    def has_majority(voters: Set[int]) -> bool:
        return 2 * len(voters - lost) > len(voters)

    # Nobody updates the list of a removed member.
    current = [listed for member, listed in lists.items() if member not in removed]
    answers = {
        has_majority(listed.voters) and has_majority(listed.voters - removed)
        for listed in current or lists.values()
    }
    if len(answers) > 1:
        return Quorum.DISPUTED
    return Quorum.PRESENT if True in answers else Quorum.ABSENT


@dataclass(frozen=True, slots=True)
class Outcome:
    """One server's run of a procedure.

    Attributes:
        recovered: whether a put and a linearizable read succeeded at the end.
        missing: the acknowledged keys that this read lacked.
        steps: the result of each step.
        members: the final state and member list of each member.
    """

    recovered: bool
    quorum: Quorum
    missing: list[str] = field(default_factory=list)
    steps: list[str] = field(default_factory=list)
    members: list[str] = field(default_factory=list)

    @property
    def failed(self) -> bool:
        """Whether the server lost a write, or stayed down although a quorum ran."""
        return bool(self.missing) or (not self.recovered and self.quorum is Quorum.PRESENT)

    def __str__(self) -> str:
        if self.missing:
            return f"lost the acknowledged keys {', '.join(self.missing)}"
        return "recovered" if self.recovered else f"down, {self.quorum}"


def names(numbers: Set[int]) -> str:
    return " ".join(f"m{number}" for number in sorted(numbers)) or "none"
