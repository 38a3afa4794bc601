"""The copies of the samples, and the one fault of each."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from jepsen.programs.compare.state import State
from jepsen.programs.samples import Sample
from kvstore.testing.recording.calls import Call
from kvstore.testing.recording.records import Fault

ERROR: Final = "fail-write"
LOST_ANSWER: Final = "lose-answer"
STALE_CACHE: Final = "silence-watch"
CRASH: Final = "kill-copy"
AIMED: Final = (ERROR, LOST_ANSWER, STALE_CACHE, CRASH)
"""The faults that can be aimed at one write."""
NUMBER: Final = "NNN"
"""Stands for a copy's own number, so that all copies look alike."""
WORD: Final = re.compile(r"[^\W_]+")
MAX_ORDINAL: Final = 8
"""More writes of one kind to one object, in one stage, are taken for a heartbeat."""
_UID: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_CLOCK: Final = re.compile(r"\b\d{6,}\b")
"""A part of a name that may be a time, on which references agree if they are made together."""


class Write(NamedTuple):
    """A distinct write: the same place in the program, for any copy.

    Attributes:
        resource: such as "deployments.apps/status".
        name: with the namespace. "*" stands for a random word.
        ordinal: counts the writes of one stage that are otherwise the same.
    """

    verb: str
    resource: str
    name: str
    ordinal: int = 1

    def __str__(self) -> str:
        resource = re.sub(r"\.[^/]*", "", self.resource)
        return f"{self.verb} {resource} {self.name}" + f" #{self.ordinal}" * (self.ordinal > 1)

    def masked(self, fixed: Collection[str]) -> Write:
        """Replace all words of the name that are not `fixed`."""
        return self._replace(name=WORD.sub(lambda w: w[0] if w[0] in fixed else "*", self.name))


class Cell(NamedTuple):
    """One fault at one write."""

    sample: Sample
    stage: int
    write: Write
    fault: str


@dataclass(eq=False, slots=True, kw_only=True)
class Aim:
    """A fault that waits for one write of one copy.

    Attributes:
        fixed: the words that are not random in the names of its sample's writes.
        is_resumed: the program has tried a write for its copy since it was disarmed.
        call: the first that it has hit. It came from `caller` at `hit_at`, on the monotonic clock.
    """

    fault: str
    stage: int
    write: Write
    fixed: Collection[str]
    is_armed: bool = True
    is_resumed: bool = False
    call: Call | None = None
    caller: str = ""
    hit_at: float = 0.0


@dataclass(eq=False, repr=False, slots=True)
class SampleCopy:
    """Its times are on the monotonic clock.

    Attributes:
        fault: the one that it has met, whether or not that was aimed at a write.
        fault_stage: the stage into which it went during a fault by the clock.
        is_bystander: it was at rest during that fault, or during all faults by the clock.
        part: its objects, with `NUMBER` for its number. `before` has those of the last stage.
        made: the successful writes of each stage, with whole names and without ordinals.
        has_matched: in this stage, its part has at some time been that of the baseline.
        lists: how often the program had listed its resource at `changed_at`.
    """

    sample: Sample
    number: int
    aim: Aim | None = None
    fault: Fault | None = None
    fault_stage: int = 0
    is_bystander: bool = False
    stage: int = -1
    acted_at: float = 0.0
    changed_at: float = 0.0
    part: State = field(default_factory=lambda: State([]))
    before: State = field(default_factory=lambda: State([]))
    made: defaultdict[int, list[Write]] = field(default_factory=lambda: defaultdict(list))
    has_matched: bool = False
    lists: int = 0

    @property
    def title(self) -> str:
        return f"{self.sample.manifest.kind} {self.sample.name(self.number)}"

    @property
    def is_hit(self) -> bool:
        """Whether its fault has reached the write that it is aimed at."""
        return self.aim is not None and self.aim.call is not None

    def writes(self, stage: int, fixed: Collection[str]) -> list[Write]:
        """Return the distinct writes that the program has made for it in a stage, in order."""
        seen, writes = Counter[Write](), []
        for write in [each.masked(fixed) for each in self.made[stage]]:
            seen[write] += 1
            writes.append(write._replace(ordinal=seen[write]))
        return [each for each in writes if each.ordinal <= MAX_ORDINAL]

    def numbered(self, text: str) -> str:
        """Put its number back into a text."""
        return text.replace(NUMBER, f"{self.number:03}")


class Copies:
    """All copies of a run. The proxy's thread may look them up.

    Attributes:
        by_uid: the copy to which each object belongs.
    """

    def __init__(self, samples: Sequence[Sample]) -> None:
        self.by_number: dict[int, SampleCopy] = {}
        self.by_uid: dict[str, SampleCopy] = {}
        # A program may turn "my-db-001" into "MY_DB_001".
        names = "|".join(r"[\W_]*".join(WORD.findall(each.manifest.name)) for each in samples)
        self._mention = re.compile(rf"((?:{names})[-_.]?)(\d{{3,}})", re.IGNORECASE)
        self._original = re.compile(rf"(?<![^\W_])(?:{names})(?![^\W_])")
        applied = {name for each in samples for name in (*each.others, each.manifest.name)}
        self._taken = {int(m[2]) for name in applied for m in self._mention.finditer(name)}

    def add(self, sample: Sample, aim: Aim | None = None) -> SampleCopy:
        """Return a new one, which does not exist in Kubernetes yet."""
        number = max(self.by_number, default=0) + 1
        while number in self._taken:
            number += 1
        copy = self.by_number[number] = SampleCopy(sample, number, aim)
        return copy

    def mentioned(self, text: str) -> Counter[SampleCopy]:
        """Count how often a text has each copy's name, or the uid of one of its objects."""
        # "web-123abc" is the original's name with a hash.
        whole = (m for m in self._mention.finditer(text) if not WORD.match(text, m.end()))
        named = (self.by_number.get(int(m[2][:20])) for m in whole)
        return Counter(filter(None, (*named, *map(self.by_uid.get, _UID.findall(text)))))

    def is_of_an_original(self, name: str) -> bool:
        """Return whether a name that has no copy's has that of a sample itself."""
        return self._original.search(name) is not None

    def plain(self, text: str, copy: SampleCopy) -> str:
        """Return a text without a copy's number."""
        if (digits := f"{copy.number:03}") not in text:
            return text
        return self._mention.sub(lambda m: m[1] + NUMBER if m[2] == digits else m[0], text)

    def plain_name(self, name: str, copy: SampleCopy) -> str:
        """Return an object's name without a copy's number, a uid or a time."""
        return _CLOCK.sub("*", _UID.sub("*", self.plain(name, copy)))
