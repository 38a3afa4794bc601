"""The findings that checks report."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum, auto

from kvstore.testing.checks.run import Holding
from kvstore.testing.recording.calls import Call
from kvstore.testing.recording.records import Fault
from kvstore.text.words import count


class Level(StrEnum):
    """An error fails a strict run, and a warning never does."""

    ERROR = auto()
    WARNING = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One incident. It states facts, because a check cannot know the program's intent.

    Attributes:
        time: when the incident began.
        certain_at: the process must live until then, or it might still have answered it. NEVER
            says that a call is still missing which would show that it has not.
        text: one or two sentences.
        calls, keys: those that show it.
        fault: the one that led to it, if one did.
        is_good_example: it makes a better example than others of its check and level.
        suspect: the watch or key that a control run must judge. Until then, `level` is a guess.
        is_count: only the count at the end of a strict run has raised the suspicion.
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


@dataclass(frozen=True, slots=True)
class Found:
    """The findings of one check: the first of the gravest, and how many there are in all."""

    check: str
    advice: str
    first: Finding
    count: int

    def __str__(self) -> str:
        more = f" {count(self.count - 1, 'more is', 'more are')} like it." * (self.count > 1)
        return f"{self.first.level} {self.check}: {self.first.text}{more}"
