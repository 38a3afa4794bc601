"""The numbered instances of the samples, and the fault that is aimed at each."""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.records import Fault
from kvstore.testing.chaos.compare.state import State
from kvstore.testing.chaos.samples import Sample

ERROR: Final = "fail-write"
LOST_RESPONSE: Final = "lose-answer"
STALE_CACHE: Final = "silence-watch"
CRASH: Final = "kill-copy"
AIMED_FAULTS: Final = (ERROR, LOST_RESPONSE, STALE_CACHE, CRASH)
"""The faults that can be aimed at one write."""
PLACEHOLDER: Final = "NNN"
"""Placeholder for an instance's number, so that instances can be compared."""
WORD: Final = re.compile(r"[^\W_]+")
MAX_ORDINAL: Final = 8
"""Most identical writes to one object tracked per stage. Any more are ignored as a heartbeat."""
_UID: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_TIMESTAMP: Final = re.compile(r"\b\d{6,}\b")
"""Matches a possible timestamp in a name. References created together would share it by chance."""


class Write(NamedTuple):
    """Identifies one of the program's writes, independently of the instance.

    Attributes:
        resource: such as "deployments.apps/status".
        name: the object's namespace and name. "*" stands for a random word.
        ordinal: counts the writes of one stage that are otherwise the same.
    """

    verb: str
    resource: str
    name: str
    ordinal: int = 1

    def __str__(self) -> str:
        resource = re.sub(r"\.[^/]*", "", self.resource)
        ordinal = f" #{self.ordinal}" if self.ordinal > 1 else ""
        return f"{self.verb} {resource} {self.name}{ordinal}"

    def masked(self, fixed_words: Collection[str]) -> Write:
        """Replace all words of the name that are not `fixed_words`."""
        return self._replace(
            name=WORD.sub(lambda w: w[0] if w[0] in fixed_words else "*", self.name)
        )


class Cell(NamedTuple):
    """A cell of the coverage table: one fault at one write."""

    sample: Sample
    stage: int
    write: Write
    fault: str


@dataclass(eq=False, slots=True, kw_only=True)
class Aim:
    """A fault that waits for one write of one instance.

    Attributes:
        fixed_words: the words in written objects' names that are not random.
        is_resumed: the program has tried a write for the instance since the fault was disarmed.
        call: the first call that the fault hit, made by `caller` at the monotonic time `hit_at`.
    """

    fault: str
    stage: int
    write: Write
    fixed_words: Collection[str]
    is_armed: bool = True
    is_resumed: bool = False
    call: Call | None = None
    caller: str = ""
    hit_at: float = 0.0


@dataclass(eq=False, repr=False, slots=True)
class Instance:
    """A numbered duplicate of a sample, and its progress. Times are on the monotonic clock.

    Attributes:
        fault: the fault that it got, aimed or timed.
        fault_stage: the stage that it entered during a timed fault.
        is_bystander: it was idle during its fault, or during all timed faults.
        state: its objects, with `PLACEHOLDER` for its number. `previous_state` is from the
            previous stage.
        stage_writes: the successful writes of each stage, with whole names and without ordinals.
        has_matched: its state has equalled the baseline at some time in this stage.
        lists: how many times the program had listed its resource at `changed_at`.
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
    state: State = field(default_factory=lambda: State([]))
    previous_state: State = field(default_factory=lambda: State([]))
    stage_writes: defaultdict[int, list[Write]] = field(default_factory=lambda: defaultdict(list))
    has_matched: bool = False
    lists: int = 0

    @property
    def title(self) -> str:
        return f"{self.sample.manifest.kind} {self.sample.name(self.number)}"

    @property
    def is_hit(self) -> bool:
        """Whether this instance's fault has hit the write that it is aimed at."""
        return self.aim is not None and self.aim.call is not None

    def writes(self, stage: int, fixed_words: Collection[str]) -> list[Write]:
        """Return the program's distinct writes for this instance in a stage, in order."""
        seen = Counter[Write]()
        writes = []
        for write in [each.masked(fixed_words) for each in self.stage_writes[stage]]:
            seen[write] += 1
            writes.append(write._replace(ordinal=seen[write]))
        return [each for each in writes if each.ordinal <= MAX_ORDINAL]

    def with_number(self, text: str) -> str:
        """Replace `PLACEHOLDER` in a text with this instance's number."""
        return text.replace(PLACEHOLDER, f"{self.number:03}")


class Instances:
    """All instances of a run, by number and by their objects' uids. Read by the proxy's thread."""

    def __init__(self, samples: Sequence[Sample]) -> None:
        self.by_number: dict[int, Instance] = {}
        self.by_uid: dict[str, Instance] = {}
        # A program may turn "my-db-001" into "MY_DB_001".
        names = "|".join(r"[\W_]*".join(WORD.findall(each.manifest.name)) for each in samples)
        self._mention = re.compile(rf"((?:{names})[-_.]?)(\d{{3,}})", re.IGNORECASE)
        self._original = re.compile(rf"(?<![^\W_])(?:{names})(?![^\W_])")
        applied = {name for each in samples for name in (*each.others, each.manifest.name)}
        self._reserved = {int(m[2]) for name in applied for m in self._mention.finditer(name)}

    def add(self, sample: Sample, aim: Aim | None = None) -> Instance:
        """Register and return a new instance, which does not exist in Kubernetes yet."""
        number = max(self.by_number, default=0) + 1
        while number in self._reserved:
            number += 1
        instance = self.by_number[number] = Instance(sample, number, aim)
        return instance

    def mentioned(self, text: str) -> Counter[Instance]:
        """Count a text's mentions of each instance, by its name or by an object's uid."""
        # Skip names such as "web-123abc", which is the sample's own name with a hash.
        whole = (m for m in self._mention.finditer(text) if not WORD.match(text, m.end()))
        named = (self.by_number.get(int(m[2][:20])) for m in whole)
        return Counter(filter(None, (*named, *map(self.by_uid.get, _UID.findall(text)))))

    def names_a_sample(self, name: str) -> bool:
        """Return whether `name` refers to an original sample. Callers have ruled out instances."""
        return self._original.search(name) is not None

    def mask_number(self, text: str, instance: Instance) -> str:
        """Replace an instance's number in a text with `PLACEHOLDER`."""
        if (digits := f"{instance.number:03}") not in text:
            return text
        return self._mention.sub(lambda m: m[1] + PLACEHOLDER if m[2] == digits else m[0], text)

    def mask_name(self, name: str, instance: Instance) -> str:
        """Return an object's name without an instance's number, a uid or a time."""
        return _TIMESTAMP.sub("*", _UID.sub("*", self.mask_number(name, instance)))
