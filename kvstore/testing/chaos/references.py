"""Runs the references of ``--compare``, and then the trials that are compared with them."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from kvstore.nemesis.progress import Progress
from kvstore.testing.chaos.compare import findings
from kvstore.testing.chaos.compare.expected import Expected
from kvstore.testing.chaos.compare.state import State
from kvstore.testing.chaos.outcome import Outcome
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.work import Goal
from kvstore.text.words import count

MIN_S: Final = 10.0
"""Minimum duration of the faults, since the program may still be working after a short load."""
CLOSING_S: Final = 45.0
"""Time reserved on Kubernetes for the closing faults, and a Lease-long fault before them."""

Run = Callable[[Plan, Progress, Goal], Outcome]


class _Unusable(Exception):
    """A reference has failed, and its outcome becomes the outcome of the whole run."""

    def __init__(self, outcome: Outcome) -> None:
        self.outcome = outcome


class Comparison:
    """Compares trials with fault-free reference runs, which are made on first use and shared."""

    def __init__(self, plan: Plan, run: Run) -> None:
        self._plan = plan
        self._run = run
        self._expected: Expected | None = None
        self._work_s = 0.0
        self._count = 0
        self._is_patient = False

    def trial(self, plan: Plan, progress: Progress) -> Outcome:
        """Run a trial with faults, and fill in its differences."""
        try:
            expected = self._expected or self._learn(progress)
            if plan.load and not plan.has_seconds:
                plan = replace(plan, seconds=self._seconds(plan), owed=())
            progress.say("the run with faults")
            outcome = self._run(plan, progress, Goal(expected, self._work_s))
        except _Unusable as unusable:
            return unusable.outcome
        try:
            if outcome.state is not None:
                self._compare(outcome, outcome.state, progress)
        except _Unusable as unusable:
            if not unusable.outcome.interrupted:
                return unusable.outcome
            outcome.interrupted = True
        return outcome

    def _seconds(self, plan: Plan) -> float:
        """Return how long to inject faults, so that all of them occur while --load runs."""
        if plan.kubernetes and not plan.named_faults:
            return max(self._work_s - CLOSING_S, 0.0)  # the closing faults find the most bugs
        return max(self._work_s, MIN_S)

    def _learn(self, progress: Progress) -> Expected:
        _, first = self._reference(progress, Goal(is_patient=self._is_patient))
        outcome, second = self._reference(progress, Goal(is_patient=self._is_patient))
        self._expected = expected = Expected([first, second])
        if disagreements := expected.disagreements:
            example = findings.describe(disagreements[0], shows_values=self._plan.shows_values)
            more = f", and {len(disagreements) - 1:,} more differ" if len(disagreements) > 1 else ""
            outcome.untested = (
                f"two runs without faults have ended differently: in the second, {example}{more}."
                " Make the work the same in each run, or name what may differ with --ignore"
            )
        elif not expected.has_fixed_part:
            why = "every value differs" if first.entries else "no key without a lease is left"
            if self._plan.ignored:
                why += ", apart from those of --ignore,"
            outcome.untested = f"there is nothing to compare: {why} after two runs without faults"
        if outcome.untested:
            raise _Unusable(outcome)
        return expected

    def _reference(self, progress: Progress, goal: Goal) -> tuple[Outcome, State]:
        self._count += 1
        plan = self._plan
        directory = plan.directory / f"reference-{self._count}"
        directory.mkdir(exist_ok=True)
        progress.say(f"reference {self._count}, without faults")
        size = 1 if plan.kubernetes else plan.size  # one member is faster, and looks the same
        plan = replace(plan, steps=(), faults=(), check="", size=size, directory=directory)
        outcome = self._run(plan, progress, goal)
        if outcome.state is None or outcome.untested or outcome.culprit or outcome.interrupted:
            outcome.notes.append(f"This was a run without faults; its logs are in {directory}.")
            raise _Unusable(outcome)
        self._work_s = max(self._work_s, outcome.work_s)
        return outcome, outcome.state

    def _compare(self, outcome: Outcome, state: State, progress: Progress) -> None:
        assert self._expected is not None
        expected = self._expected
        differences = self._expected.differences(state)
        # The references may have ended before a delayed step of the program. That would affect all
        # similar entries, so trust only isolated differences, or else rerun the references.
        if differences and outcome.still_ran and not self._is_patient:
            differences = [each for each in differences if each.is_isolated]
            if not differences:
                progress.say("All similar keys differ, so the references may have ended too early.")
                self._is_patient = True
                expected = self._learn(progress)
                differences = expected.differences(state)
        outcome.differences = differences
        outcome.notes += _compared(expected, state)


def _compared(expected: Expected, state: State) -> list[str]:
    noun = "object" if any(each.kind for each in state.entries) else "key"
    summary = f"Compared {count(len(state.entries), noun)} with those of runs without faults."
    unused = set(state.unused).intersection(*(each.unused for each in expected.references))
    left_out = findings.left_out(expected.random, unused, expected.unknown_conditions)
    return [" ".join([summary, *left_out])]
