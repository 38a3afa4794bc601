"""The findings that checks report."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum, auto
from typing import NamedTuple

from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.records import Fault
from kvstore.testing.checks.run import Holding
from kvstore.text.words import count


class Level(StrEnum):
    """A finding's severity. An error fails the run. A denied check has only errors."""

    ERROR = auto()
    WARNING = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One incident. It states facts, because a check cannot know the program's intent.

    Attributes:
        time: when the incident began.
        certain_at: when the process's time to recover ends; NEVER if the proof needs another call.
        calls, keys, fault: the evidence, and the likely cause.
        is_good_example: reports prefer this finding to others of the same check and level.
        suspect: the watch or key that a control run must judge. Until then, `level` is a guess.
        is_count: only the count at the end of a strict run has raised the suspicion.
        doubt: the lost watch or key, if only the user can tell whether its process needed it.
    """

    level: Level
    who: str
    time: int
    certain_at: int
    text: str
    calls: Sequence[Call] = ()
    keys: Sequence[bytes] = ()
    fault: Fault | None = None
    is_good_example: bool = False
    suspect: Holding | None = None
    is_count: bool = False
    doubt: Holding | None = None


class Doubt(NamedTuple):
    """A loss that only the user can judge, as a clause, and the checks to deny or to allow."""

    text: str
    checks: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Found:
    """The findings of one check: the earliest one of the highest level, and their number."""

    check: str
    advice: str
    first: Finding
    count: int

    def __str__(self) -> str:
        others = self.count - 1
        more = f" {count(others, 'more is', 'more are')} like it." if others > 0 else ""
        return f"{self.first.level} {self.check}: {self.first.text}{more}"
