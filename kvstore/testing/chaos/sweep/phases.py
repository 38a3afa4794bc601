"""Runs the phases of a sweep in order.

baseline -> faults -> compare -> --check -> the later stages of each instance, compared one by one

A second, slower round follows if the program has made writes only after a pause.
"""

import time
from collections.abc import Sequence

from kvstore.cluster.kubernetes import nodes
from kvstore.cluster.kubernetes.api import ApiError
from kvstore.cluster.kubernetes.programs import CONTROLLER_MANAGER, ControlPlaneError, find
from kvstore.testing.chaos import ending, samples
from kvstore.testing.chaos.compare import findings
from kvstore.testing.chaos.compare.state import Path
from kvstore.testing.chaos.outcome import Untested
from kvstore.testing.chaos.run import Run
from kvstore.testing.chaos.samples import Refused, Sample
from kvstore.testing.chaos.sweep import baseline, results, timed
from kvstore.testing.chaos.sweep.baseline import Baseline
from kvstore.testing.chaos.sweep.cohort import Cohort
from kvstore.testing.chaos.sweep.faults import Round
from kvstore.testing.chaos.sweep.instances import Cell
from kvstore.testing.chaos.sweep.patience import Patience
from kvstore.testing.chaos.sweep.remainder import Remainder
from kvstore.testing.chaos.sweep.workload import ProgramEnded, Workload
from kvstore.testing.checks import futile
from kvstore.testing.report.coverage import Result


async def sweep(run: Run) -> None:
    """Fill in the run's outcome. Raises Untested, ControlPlaneError."""
    assert run.plane is not None
    try:  # these calls block the event loop, so the program cannot start meanwhile
        usable, notes = samples.read(run.plane.api, run.plan.manifests, run.plan.updates)
        nodes.enlarge(run.plane.api, run.plan.nodes)  # so that the pods of all instances fit
    except (Refused, ApiError) as refused:
        raise ControlPlaneError(str(refused)) from None
    if not usable:
        advice = "the samples cannot be copied into a load, so pass your own with --load"
        raise Untested(f"{advice}. {notes[0].removesuffix('.')}")
    run.outcome.notes += notes
    work = Workload(run, usable)
    try:
        if await run.first_call() and await run.is_ready():
            await _Sweep(work, usable).run()
    except ProgramEnded:
        if not run.has_failed():
            raise Untested("the program exited with code 0 before its work was done") from None
        hit = {c.aim.hit_at: c for c in work.instances.by_number.values() if c.aim and c.is_hit}
        if hit and run.outcome.culprit in run.copies:
            run.outcome.notes.append(
                f"This was the last fault on a write. {results.cause(hit[max(hit)])}"
            )


class _Sweep:
    def __init__(self, work: Workload, found: Sequence[Sample]) -> None:
        self._work = work
        self._run = work.run
        self._samples = found
        self._cells: dict[Cell, Result] = {}
        self._random: set[tuple[str, Path]] = set()
        self._unknown: set[str] = set()
        self._patience = Patience(work)
        self._has_late_writes = False
        self._learned_anonymous: set[str] = set()

    async def run(self) -> None:
        run = self._run
        work = self._work
        outcome = self._run.outcome
        await self._round(is_first=True)
        anonymous = work.writes.anonymous.copy()  # the next round clears the set
        if self._has_late_writes and not outcome.found:
            run.progress.say(
                "The program makes more writes after a pause, so a slower round follows."
            )
            work.settle_s = work.long_settle_s
            await self._round(is_first=False)
        if untested := anonymous.union(work.writes.anonymous) - self._learned_anonymous:
            outcome.notes.append(results.untested_note(untested))
        outcome.notes += findings.left_out(self._random, work.state.unused, self._unknown)
        outcome.coverage = table = results.coverage(self._cells) if self._cells else None
        outcome.still_ran = True
        if outcome.found:
            return
        if table and table.count(Result.NOT_REACHED) > table.count(Result.PASSED):
            raise Untested(
                "most faults have not reached their writes, as the program does not make the same"
                " ones for each instance; for work of your own, pass --load"
            )
        await ending.run_on(run, run.restarts.healing or 0)

    async def _round(self, *, is_first: bool) -> None:
        run = self._run
        work = self._work
        run.progress.phase("learning the program's writes, without faults")
        learned, remainder = await baseline.learn(work, self._samples)
        baselines = self._with_writes(learned, remainder) if is_first else learned
        passed = {cell for cell, result in self._cells.items() if result is Result.PASSED}
        round_ = Round(work, baselines, passed)
        run.restarts.healing = None
        if is_first:
            await timed.inject(work, round_)
        await round_.inject()
        self._patience.show(cohort.compare() for cohort in round_.cohorts)
        await round_.lag()
        await run.heal()
        run.progress.phase("comparing the instances")
        await self._compare(round_, round_.cohorts, work.long_settle_s)
        if run.outcome.found:
            return
        await ending.probe(run)
        if run.has_failed():
            raise ProgramEnded
        run.progress.phase("deleting the instances, and using their names again")
        while not run.outcome.found and (left := [c for c in round_.cohorts if not c.is_finished]):
            await work.advance(*(each for cohort in left for each in cohort.instances))
            await self._compare(round_, left, work.settle_s)
        if remainder and remainder.tracked and not run.outcome.found:
            await self._compare_remainder(remainder)

    def _with_writes(
        self, learned: Sequence[Baseline], remainder: Remainder | None
    ) -> Sequence[Baseline]:
        """Return the baselines that have writes to test, and add notes on what cannot be tested."""
        notes = self._run.outcome.notes
        is_tracked = bool(remainder and remainder.tracked)
        anonymous = self._learned_anonymous = self._work.writes.anonymous.copy()
        if anonymous:
            notes.append(results.anonymous_note(anonymous, is_tracked=is_tracked))
        kinds = {entry.kind for each in learned for entry in each.expected[0].references[0].entries}
        if "StatefulSet" in kinds and not find(CONTROLLER_MANAGER):
            notes.append(f"Without {CONTROLLER_MANAGER}, no StatefulSet got pods or volume claims.")
        if anonymous and is_tracked:
            return learned
        if not (busy := [each for each in learned if any(each.writes)]):
            why = futile.never_wrote(self._run.recording()) or (
                "it wrote nothing for the instances of the samples; check which namespace"
                " it watches, or if it starts slowly, raise --timeout"
            )
            raise Untested(f"the program has left nothing to compare, as {why}")
        for each in learned:
            updates = each.writes[1 : len(each.sample.versions)]
            if each not in busy or not all(updates):
                what = "an update" if each in busy else "the instances"
                notes.append(f"The program wrote nothing for {what} of the {each.sample.title}.")
        self._samples = [each.sample for each in busy]
        return busy

    async def _compare(self, round_: Round, cohorts: Sequence[Cohort], settle_s: float) -> None:
        """Compare the cohorts in their present stage, and record the results."""
        run = self._run
        compared = await self._patience.wait(round_, cohorts, settle_s)
        wrong = {
            instance: diffs for each in compared.values() for instance, diffs in each.wrong.items()
        }
        disagreements = [
            (c.references[0], each.disagreements[0])
            for c, each in compared.items()
            if each.disagreements
        ]
        if disagreements and not wrong:
            raise Untested(
                baseline.disagreement(*disagreements[0], shows_values=run.plan.shows_values)
            )
        run.outcome.found = results.found(run, wrong)
        run.outcome.notes += results.notes(run.plan, wrong)
        self._random.update(*(each.random for each in compared.values()))
        self._unknown.update(*(each.unknown_conditions for each in compared.values()))
        self._has_late_writes |= any(cohort.has_late_writes for cohort in cohorts)
        checked = self._patience.retired.union(*(each.checked for each in compared.values()))
        for cell, instance in round_.cells.items():
            self._cells.setdefault(cell, Result.NOT_REACHED)
            if instance.is_hit and instance in checked:
                self._cells[cell] = Result.FAILED if instance in wrong else Result.PASSED

    async def _compare_remainder(self, remainder: Remainder) -> None:
        work = self._work
        run = self._run
        run.progress.phase("comparing what the instances have shared")
        await work.delete(work.instances.by_number.values())
        end = time.monotonic() + run.plan.patience_s
        while True:
            await work.next_state()
            differences = remainder.differences(work.remainder)
            unchanged_s = work.unchanged_s(work.instances.by_number.values())
            if not differences and (unchanged_s >= work.settle_s or work.read_at > end):
                return
            if differences and work.read_at > end:
                run.outcome.found = [results.in_remainder(run, differences)]
                run.outcome.notes += results.hidden_values(run.plan, [differences])
                return
