"""The series of runs that tests one program, each on a new cluster.

The first run has timed faults, and aims faults at each kind of call as it appears. A program is
judged only at its end, so one of these faults can hide the damage of another. Further runs are
replays of chosen steps, in this order:

    the kinds of calls that no fault has hit yet, together
    each aimed fault that is not judged yet, and each fault on watches, leases or logins, alone
    the last call of each kind, together
"""

import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from kvstore.cluster.recording.records import Validity
from kvstore.nemesis.ledger import Cell, Ledger, Steps
from kvstore.nemesis.progress import Progress
from kvstore.nemesis.steps import Step, spell
from kvstore.testing.chaos.control import cannot_repeat
from kvstore.testing.chaos.outcome import Outcome, judge
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.checks.verdict import FAULT_FREE_S, Verdict
from kvstore.testing.report.coverage import Coverage, Result
from kvstore.text.words import count

SERIES_S: Final = 120.0
SERIES_RUNS: Final = 9
"""A series gets `SERIES_S`, or the time of this many of its shortest runs if that is more."""
MAX_RUNS: Final = 40
"""The limit on all runs, for a program that shows new kinds of calls in each."""
_SERVICE_RUN_S: Final = 2 * FAULT_FREE_S
"""The estimate for a further run of a service, which ends soon after its fault."""
_MAX_NAMED: Final = 3

RunTrial = Callable[[Plan, Progress], Outcome]


class Judged(NamedTuple):
    """A run with its verdict, and the sentence that says it."""

    plan: Plan
    outcome: Outcome
    verdict: Verdict
    sentence: str


def test(plan: Plan, run_trial: RunTrial, progress: Progress) -> Judged:
    """Return the first run that does not pass, or else the first run with the totals of all."""
    if plan.kubernetes or plan.steps is not None:
        return _judged(plan, run_trial(plan, progress))
    return _Series(plan, run_trial, progress).test()


def _judged(plan: Plan, outcome: Outcome) -> Judged:
    return Judged(plan, outcome, *judge(plan, outcome))


class _Series:
    def __init__(self, plan: Plan, run_trial: RunTrial, progress: Progress) -> None:
        self._ledger = Ledger(plan.faults)
        self._plan = replace(plan, kinds=self._ledger.kinds)
        self._run_trial = run_trial
        self._progress = progress
        self._runs = 0
        self._shortest_s = _SERVICE_RUN_S if plan.is_service else float("inf")
        self._is_repeatable = plan.compare or plan.loop
        """The program has passed although an earlier start may have left files behind."""
        self._tried: set[Steps] = set()
        self._lasting: list[Step] = []
        """The faults with lasting damage that have not been judged."""

    def test(self) -> Judged:
        began = time.monotonic()
        first = self._first()
        if first.verdict.validity is not Validity.VALID:
            return first
        if self._plan.has_seconds:  # the further runs get as much again
            began = time.monotonic()
        while steps := self._next(time.monotonic() - began):
            self._tried.add(steps)
            further = self._run(replace(self._plan, steps=steps, is_further=True))
            if further.verdict.validity is not Validity.VALID and not further.outcome.gave_up:
                if further.outcome.interrupted:
                    further.outcome.notes.append("The earlier runs had found no failure.")
                return further
            first.outcome.further.append(further.outcome)
        return self._with_totals(first)

    def _first(self) -> Judged:
        """Make the first run. Start it over without the faults at which the program gives up."""
        plan = self._plan
        while (first := self._run(plan)).outcome.gave_up and self._runs < MAX_RUNS:
            plan = replace(plan, spared={*plan.spared, *(step for step, _ in first.outcome.hits)})
        outcome = first.outcome
        hits = [fault for _, fault in outcome.hits]
        # A strict run lets the program recover from each fault, and judges it before the next.
        judged = {fault.name for fault in (hits if plan.strict else hits[-1:])}
        names = (name for name in outcome.lasting if name not in judged)
        self._lasting = [Step(number, name) for number, name in enumerate(names, 1)]
        return first

    def _run(self, plan: Plan) -> Judged:
        self._runs += 1
        if self._runs > 1:
            plan = replace(plan, directory=self._plan.directory / f"run-{self._runs}")
            plan.directory.mkdir(exist_ok=True)
            self._progress.say(f"run {self._runs}, on a new cluster")
        began = time.monotonic()
        outcome = self._run_trial(plan, self._progress)
        if not outcome.gave_up:
            self._shortest_s = min(self._shortest_s, time.monotonic() - began)
        is_decided = outcome.hung or outcome.untested or outcome.interrupted
        if self._runs > 1 and outcome.culprit and not (is_decided or self._is_repeatable):
            self._rule_out_leftovers(outcome)
        self._is_repeatable |= self._runs > 1 and not outcome.gave_up
        if outcome.aimer:
            self._ledger.add(outcome.aimer, outcome.recording.faults, tuple(plan.steps or ()))
        return _judged(plan, outcome)

    def _rule_out_leftovers(self, outcome: Outcome) -> None:
        """Let a failure stand only if the program can start again at all."""
        self._progress.say("An earlier run may have left files behind, so a control run follows.")
        directory = self._plan.directory / "control"
        directory.mkdir(exist_ok=True)
        plan = replace(self._plan, steps=(), is_further=True, directory=directory)
        control = self._run_trial(plan, self._progress)
        if control.interrupted:
            outcome.untested = "the control run was interrupted"
        elif control.culprit or control.untested:
            outcome.untested = cannot_repeat(control, directory)

    def _next(self, spent_s: float) -> Steps:
        """Return the steps of the next run, or () if the series is over."""
        plan = self._plan
        budget_s = max(SERIES_S, SERIES_RUNS * self._shortest_s)
        has_time = spent_s + self._shortest_s <= (plan.seconds if plan.has_seconds else budget_s)
        candidates = list[Steps]()
        if has_time or not plan.has_seconds:
            candidates += self._ledger.unhit(only_armed=bool(plan.ready))
        if has_time:
            candidates += self._for_judging()
        untried = (steps for steps in candidates if steps and steps not in self._tried)
        return next(untried, ()) if self._runs < MAX_RUNS else ()

    def _for_judging(self) -> Iterator[Steps]:
        aimed = [cell.alone for cell in self._unjudged()]
        lasting = [(step,) for step in self._lasting]
        yield from (*lasting, *aimed) if self._runs % 2 == 0 else (*aimed, *lasting)  # by turns
        if not (self._plan.is_service or self._plan.loop):
            yield self._ledger.at_last_calls()

    def _unjudged(self) -> list[Cell]:
        return [] if self._plan.strict else self._ledger.unjudged()

    def _with_totals(self, first: Judged) -> Judged:
        first = _judged(first.plan, first.outcome)
        outcome = first.outcome
        if self._runs > 1:
            shown = first.plan.directory
            outcome.notes.append(f"Of {self._runs} runs, the report shows the one in {shown}.")
        cells = sorted(self._unjudged(), key=lambda cell: cell.alone in self._tried)
        left = {f"{cell.step.name} at {cell.kind}": cell.alone for cell in cells}
        left |= {step.name: (step,) for step in self._lasting if (step,) not in self._tried}
        if left:
            names = list(left)
            more = f"; and {count(len(names) - _MAX_NAMED, 'other')}" if names[_MAX_NAMED:] else ""
            note = (
                "No run ended with these faults, so a later one may have hidden their damage:"
                f" {'; '.join(names[:_MAX_NAMED])}{more}."
            )
            if (steps := left[names[0]]) not in self._tried:  # else its call needs other faults
                note += f" To try the first alone, pass --steps={spell(steps)}."
            outcome.notes.append(note)
        if not self._ledger.cells:
            return first
        outcome.coverage = self._table()
        return first._replace(sentence=f"{first.sentence} {self._ledger.summary()}")

    def _table(self) -> Coverage:
        rows: dict[str, dict[str, Result]] = {}
        for (kind, name), cell in self._ledger.cells.items():
            result = Result.PASSED if cell.is_hit else Result.NOT_REACHED
            rows.setdefault(str(kind), {})[name] = result
        return Coverage(self._ledger.faults, {"kinds of calls": rows})
