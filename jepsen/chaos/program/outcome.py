"""What a trial observed, and the verdict on it."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from jepsen.chaos.faults import ALL_FAULTS
from jepsen.chaos.program.copies import Copy
from jepsen.chaos.program.schedule import Step
from kvstore.testing.calls.record import Record
from kvstore.testing.kube.programs import APISERVER
from kvstore.testing.report import causes, records
from kvstore.testing.report.program_run import Call, Change, Process
from kvstore.testing.report.records import Validity
from kvstore.testing.report.words import count

ANY_COPY: Final = "any copy"
MAX_CALLS: Final = 200_000
"""The newest calls stay in memory, for the report."""


class Problem(Enum):
    """Why a trial ended badly."""

    EXIT = auto()
    HANG = auto()
    CHECK = auto()
    NO_CONNECTION = auto()
    NO_RECOVERY = auto()


@dataclass(frozen=True, slots=True)
class Failure:
    """The first problem of a trial. `text` is a clause; `copy` has the output that explains it."""

    problem: Problem
    time: int
    text: str
    copy: Copy | None = None


@dataclass(slots=True)
class Outcome:
    """One trial. Times are nanoseconds since `began`, which is on the monotonic clock."""

    began: int = 0
    processes: list[Copy] = field(default_factory=list)
    steps: list[tuple[Step, records.Fault]] = field(default_factory=list)
    samples: list[records.Sample] = field(default_factory=list)
    calls: deque[Record] = field(default_factory=lambda: deque(maxlen=MAX_CALLS))
    call_count: int = 0
    changes: deque[Change] = field(default_factory=lambda: deque(maxlen=MAX_CALLS))
    unfelt: dict[str, str] = field(default_factory=dict)
    """Faults that were skipped, with what the program lacked."""
    healing: int | None = None
    failure: Failure | None = None
    left_out: dict[str, str] = field(default_factory=dict)
    errors: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)

    @property
    def dropped_calls(self) -> int:
        """How many of the program's first calls have made room for later ones."""
        return self.call_count - sum(call.caller != APISERVER for call in self.calls)

    @property
    def hits(self) -> list[tuple[Step, records.Fault]]:
        """The faults that had an effect, and began before the failure or the last call's end."""
        calls = self.calls.copy()  # the proxy's thread may still append
        ends = (call.end for call in calls if call.caller != APISERVER)
        last_call = max(ends, default=self.began) - self.began
        until = self.failure.time if self.failure else last_call
        return [pair for pair in self.steps if pair[1].effect and pair[1].start <= until]

    def recorded(self) -> list[Process]:
        """Return the calls, output and exits of each process."""
        calls: defaultdict[str, list[Call]] = defaultdict(list)
        for each in self.calls:
            calls[each.caller or "program"].append(each.since(self.began))
        own = [
            Process(p.name, calls.pop(p.name, []), list(p.output), p.exits) for p in self.processes
        ]
        if APISERVER in calls:
            own.append(Process(APISERVER, calls.pop(APISERVER)))
        # A copy may find the shared ports in another way than by the member list.
        return own + [Process(ANY_COPY, rest) for rest in calls.values()]

    @property
    def missed(self) -> list[str]:
        """The kinds of faults that were tried and never had an effect."""
        hit = {fault.name for _, fault in self.steps if fault.effect}
        return list(dict.fromkeys(step.name for step, _ in self.steps if step.name not in hit))


def judge(outcome: Outcome, named: Sequence[str]) -> tuple[Validity, str]:
    """Return the verdict and its sentence. `named`: the faults that the user asked for by name."""
    failure, hits = outcome.failure, [fault.name for _, fault in outcome.hits]
    if failure is not None and failure.problem in (Problem.NO_CONNECTION, Problem.NO_RECOVERY):
        return Validity.UNKNOWN, f"Unknown: {failure.text}."
    if failure is not None:
        return Validity.INVALID, f"Invalid: {failure.text}{_when(outcome, failure)}."
    if why := _unproven(outcome, named, hits):
        return Validity.UNKNOWN, f"Unknown: the program passed, but {why}."
    tried = f"{count(len(hits), 'fault')} of {count(len(set(hits)), 'kind')}"
    calls = count(outcome.call_count, "call")
    return Validity.VALID, f"Valid: the program passed, with {calls} under {tried}."


def _when(outcome: Outcome, failure: Failure) -> str:
    if not outcome.call_count:
        return " without ever calling the cluster"
    if not outcome.hits:
        return " before any fault had an effect"
    processes, faults = outcome.recorded(), [fault for _, fault in outcome.hits]
    whom = "the program"
    if failure.problem is not Problem.CHECK and failure.copy is not None:
        names = (failure.copy.name, ANY_COPY, APISERVER)
        processes, whom = [p for p in processes if p.name in names], "it"
    if any(process.name == APISERVER for process in processes):
        whom += f" or {APISERVER}"
    if touching := causes.touching(faults, processes, failure.time):
        return f". Faults that had touched {whom}: {causes.listed(touching)}"
    return f". No fault had touched {whom}, of {len(faults)} that took effect"


def _unproven(outcome: Outcome, named: Sequence[str], hits: Sequence[str]) -> str:
    """Say why a run without a failure proves too little; "" if it proves enough."""
    for name in outcome.missed:
        kind = ALL_FAULTS[name]
        if name in outcome.errors:
            return f"{name} did not work: {outcome.errors[name]}"
        # A default fault may find nothing to hit in a program, but never nothing in the cluster.
        if (name in named or not kind.needs) and not kind.may_miss:
            return f"{with_need(name)} had no effect"
    if impossible := [name for name in named if name in outcome.left_out]:
        return f"{impossible[0]} is not possible here: {outcome.left_out[impossible[0]]}"
    if not hits:
        return "it made no call during or after a fault; let it run longer, or pass --loop"
    tried = {step.name for step, _ in outcome.steps}
    if untried := [name for name in named if name not in tried]:
        return f"the run ended before {', '.join(untried)} came"
    return ""


def with_need(name: str) -> str:
    """Return a fault's name, with what it needs from the program."""
    needs = ALL_FAULTS[name].needs
    return f"{name} (needs {needs})" if needs else name
