"""Tracks over several runs which faults each kind of call still owes, and the steps that pay them.

A kind is *hit* once its calls have failed and, if it is a write, have lost an answer. A fault is
*judged* once it was settled (see `aimer`), or was the last fault of a run that passed. Only then
can no other fault have hidden its damage.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.recording.call_kinds import CallKind, CallKinds
from kvstore.cluster.recording.records import Fault
from kvstore.nemesis.aimer import WRITE_SHOTS, Aimer
from kvstore.nemesis.steps import AIMED, FAIL, LOSE_ANSWER, Step
from kvstore.text.words import count

MAX_NAMED: Final = 10

Steps = tuple[Step, ...]


@dataclass(slots=True)
class Cell:
    """One fault at one kind of call.

    Attributes:
        step: aims at a call of the kind; after a hit, at the first that was left in doubt.
        last: aims at the last call of the kind.
        context: the steps after which a further run first showed the kind, as part of a recovery.
        calls: the most calls of the kind in one run.
    """

    kind: CallKind
    step: Step
    last: Step
    context: Steps
    calls: int = 0
    was_armed: bool = False
    is_hit: bool = False
    is_judged: bool = False

    @property
    def alone(self) -> Steps:
        """The steps of a run that ends with this fault."""
        return (*self.context, self.step)


class Ledger:
    """The cells of one program, for those of `faults` that can be aimed."""

    def __init__(self, faults: Collection[str]) -> None:
        self.faults = [name for name in AIMED if name in faults]
        self.kinds = CallKinds()
        self.cells: dict[tuple[CallKind, str], Cell] = {}

    def add(self, aimer: Aimer, faults: Sequence[Fault], context: Steps = ()) -> None:
        """Enter a run that has not failed. `faults` are all its faults, and `context` its steps."""
        for kind, seen in aimer.seen.items():
            first = dict(seen.first)
            if seen.is_write and not seen.successes and FAIL in first:  # it never got to write
                first.setdefault(LOSE_ANSWER, first[FAIL]._replace(name=LOSE_ANSWER))
            earlier = {shot.step for shot in aimer.shots[: seen.earlier_shots]}
            causes = tuple(step for step in context if step in earlier or not step.call)
            for name in (each for each in self.faults if each in first):
                new = Cell(kind, first[name], seen.last.get(name, first[name]), causes)
                cell = self.cells.setdefault((kind, name), new)
                cell.calls = max(cell.calls, seen.successes)
                cell.was_armed |= seen.was_armed
        last = max((fault.end for fault in faults if fault.effect), default=0)
        for key, cell in self.cells.items():
            if shots := [each for each in aimer.shots if (each.kind, each.step.name) == key]:
                doubts = [each for each in shots if not each.is_settled]
                is_judged = not doubts or doubts[-1].fault.end >= last
                cell.is_hit = True
                if context:
                    cell.is_judged |= is_judged
                else:  # any earlier run without steps has ended at the program's first call
                    cell.is_judged = is_judged
                    cell.step = (doubts or shots)[0].step

    def unhit(self, *, only_armed: bool = False) -> Iterator[Steps]:
        """Yield the steps of runs that would hit all other kinds, with as few runs as possible."""
        runs: dict[Steps, list[Step]] = {}
        for cell in self.cells.values():
            if not cell.is_hit and (cell.was_armed or not only_armed):
                runs.setdefault(cell.context, []).append(cell.step)
        return ((*context, *steps) for context, steps in runs.items())

    def unjudged(self) -> list[Cell]:
        """Return the cells that need a run of their own. Rare calls are the least tested."""
        cells = [cell for cell in self.cells.values() if cell.is_hit and not cell.is_judged]
        return sorted(cells, key=lambda cell: (cell.calls > WRITE_SHOTS, cell.step.name == FAIL))

    def at_last_calls(self) -> Steps:
        """Return steps for the last call of each kind. It may be a clean-up or a final check."""
        cells = self.cells.values()
        return tuple(each.last for each in cells if each.calls > 1 and each.last != each.step)

    def summary(self) -> str:
        """Say how many kinds were seen and hit, and name the others."""
        seen = {kind for kind, _ in self.cells}
        missed: dict[CallKind, list[str]] = {}
        for (kind, name), cell in self.cells.items():
            if not cell.is_hit:
                missed.setdefault(kind, []).append(name)
        noun = "call" if FAIL in self.faults else "write"
        kinds = count(len(seen), f"kind of {noun}", f"kinds of {noun}s")
        text = f"It made {kinds}, and faults hit {len(seen) - len(missed)}."
        named = [f"{kind} ({', '.join(names)})" for kind, names in missed.items()]
        more = f"; and {len(named) - MAX_NAMED} more" if named[MAX_NAMED:] else ""
        return f"{text} Not hit: {'; '.join(named[:MAX_NAMED])}{more}." if named else text
