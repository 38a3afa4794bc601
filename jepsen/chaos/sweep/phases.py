"""The course of a sweep.

    baseline -> faults -> compare -> --check -> the later stages of each copy, compared one by one

A second, slower round follows if the program has made writes only after a pause.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import Final

from jepsen.chaos.compare import findings
from jepsen.chaos.compare.state import Path
from jepsen.chaos.program import ending, samples
from jepsen.chaos.program.outcome import Untested
from jepsen.chaos.program.run import Run
from jepsen.chaos.program.samples import Action, Refused, Sample
from jepsen.chaos.sweep import baseline, results, timed
from jepsen.chaos.sweep.baseline import Baseline, Remainder
from jepsen.chaos.sweep.cohort import Cohort, Comparison
from jepsen.chaos.sweep.copies import STALE_CACHE, Cell, SampleCopy
from jepsen.chaos.sweep.faults import Round
from jepsen.chaos.sweep.workload import REST_S, Over, Workload
from kvstore.testing.checks import futile
from kvstore.testing.recording.records import NS_PER_S
from kvstore.testing.report.coverage import Result

MORE_REFERENCES: Final = 8
"""Before a copy is blamed. Three references often agree on a value that has only a few choices."""
MAX_SHOWN: Final = 10
"""Differences that are shown while the patience runs."""


async def sweep(run: Run) -> None:
    """Fill in the run's outcome. Raises Untested."""
    assert run.plane is not None
    try:  # it blocks, so the program has not started yet
        found, notes = samples.read(run.plane._api, run.plan.manifests, run.plan.updates)
    except Refused as refused:
        raise Untested(str(refused)) from None
    if not found:
        advice = "the samples cannot be copied into a load, so pass your own with --load"
        raise Untested(f"{advice}. {notes[0].removesuffix('.')}")
    run.outcome.notes += notes
    work = Workload(run, found)
    try:
        if await run.first_call() and await run.is_ready():
            await _Sweep(work, found).run()
    except Over:
        if not run.has_failed():
            raise Untested("the program exited with code 0 before its work was done") from None
        hit = {c.aim.hit_at: c for c in work.copies.by_number.values() if c.aim and c.is_hit}
        if hit and run.outcome.culprit in run.copies:
            run.outcome.notes.append(
                f"This was the last fault on a write. {results.cause(hit[max(hit)])}"
            )


class _Sweep:
    def __init__(self, work: Workload, found: Sequence[Sample]) -> None:
        self._work, self._run, self._samples = work, work.run, found
        self._cells: dict[Cell, Result] = {}
        self._random: set[tuple[str, Path]] = set()
        self._shown: set[SampleCopy] = set()
        self._has_late_writes = False

    async def run(self) -> None:
        run, work, outcome = self._run, self._work, self._run.outcome
        await self._round(is_first=True)
        if self._has_late_writes and not outcome.found:
            run.progress.say(
                "The program makes more writes after a pause, so a slower round follows."
            )
            work.rest_s = work.quiet_s
            await self._round(is_first=False)
        outcome.notes += findings.left_out(self._random, work.state.unused)
        outcome.coverage = table = results.coverage(self._cells) if self._cells else None
        outcome.still_ran = True
        if outcome.found:
            return
        if table and table.count(Result.NOT_REACHED) > table.count(Result.PASSED):
            raise Untested(
                "most faults have not reached their writes, as the program does not make the same"
                " ones for each copy; for work of your own, pass --load"
            )
        await ending.run_on(run, run.restarts.healing or 0)

    async def _round(self, *, is_first: bool) -> None:
        run, work = self._run, self._work
        run.progress.phase("learning the program's writes, without faults")
        learned, remainder = await baseline.learn(work, self._samples)
        baselines = self._with_work(learned, remainder) if is_first else learned
        passed = {cell for cell, result in self._cells.items() if result is Result.PASSED}
        this = Round(work, baselines, passed)
        run.restarts.healing = None
        if is_first:
            await timed.inject(work, this)
        await this.inject(lambda: self._show(cohort.compare() for cohort in this.cohorts))
        await run.heal()
        run.progress.phase("comparing the copies")
        await self._compare(this, this.cohorts, work.quiet_s)
        if run.outcome.found:
            return
        await ending.probe(run)
        if run.has_failed():
            raise Over
        run.progress.phase("deleting the copies, and using their names again")
        while not run.outcome.found and (left := [c for c in this.cohorts if not c.is_finished]):
            await work.advance(*(copy for cohort in left for copy in cohort.copies))
            await self._compare(this, left, work.rest_s)
        if remainder and remainder.tracked and not run.outcome.found:
            await self._compare_remainder(remainder)

    def _with_work(
        self, learned: Sequence[Baseline], remainder: Remainder | None
    ) -> Sequence[Baseline]:
        """Return the baselines that are worth faults, and note what no fault can be aimed at."""
        notes = self._run.outcome.notes
        if anonymous := findings.first_few(sorted(self._work.writes.anonymous.copy())):
            notes.append(
                f"These writes name no copy, so faults hit them only by the clock: {anonymous}."
            )
        if anonymous and remainder and remainder.tracked:
            return learned
        if not (busy := [each for each in learned if any(each.writes)]):
            why = futile.never_wrote(self._run.recording()) or (
                "it wrote nothing for the copies of the samples; check which namespace it watches,"
                " or if it starts slowly, raise --timeout"
            )
            raise Untested(f"the program has left nothing to compare, as {why}")
        for each in learned:
            updates = each.writes[1 : len(each.sample.versions)]
            if each not in busy or not all(updates):
                what = "an update" if each in busy else "the copies"
                notes.append(f"The program wrote nothing for {what} of {each.sample.manifest}.")
        self._samples = [each.sample for each in busy]
        return busy

    async def _compare(self, this: Round, cohorts: Sequence[Cohort], rest_s: float) -> None:
        """Keep the results of the present stage."""
        run, compared = self._run, await self._converge(this, cohorts, rest_s)
        wrong = {copy: own for each in compared.values() for copy, own in each.wrong.items()}
        doubts = [(c.references[0], each.doubts[0]) for c, each in compared.items() if each.doubts]
        if doubts and not wrong:
            raise Untested(baseline.disagreement(*doubts[0], shows_values=run.plan.shows_values))
        run.outcome.found = results.found(run, wrong)
        self._random.update(*(each.random for each in compared.values()))
        self._has_late_writes |= any(cohort.has_late_writes for cohort in cohorts)
        for cell, copy in this.cells.items():
            self._cells.setdefault(cell, Result.NOT_REACHED)
            if copy.is_hit and any(copy in each.judged for each in compared.values()):
                self._cells[cell] = Result.FAILED if copy in wrong else Result.PASSED

    async def _converge(
        self, this: Round, cohorts: Sequence[Cohort], rest_s: float
    ) -> dict[Cohort, Comparison]:
        """Wait until all copies are like their references and at rest, or have had their time."""
        work, patience_s, began = self._work, self._run.plan.patience_s, time.monotonic()
        copies = [copy for cohort in cohorts for copy in cohort.copies]
        # A cache that has caught up leaves no retry pending that could do damage later.
        at_risk = [copy for copy in copies if not (copy.aim and copy.aim.fault == STALE_CACHE)]
        is_waiting = False
        more: dict[Cohort, list[SampleCopy]] = {}
        while True:
            await work.next_state()
            # Comparing costs time that a busy program needs, and shows nothing while it works.
            since = max([began, *(copy.aim.hit_at for copy in copies if copy.aim)])
            if (
                min(work.rested_s(copies), work.read_at - work.writes.lag_end) < REST_S
                and work.read_at < began + work.quiet_s
            ):
                continue
            compared = {cohort: cohort.compare() for cohort in cohorts}
            suspects = [cohort for cohort, each in compared.items() if each.wrong or each.doubts]
            has_lasted = all(work.read_at >= copy.changed_at + rest_s for copy in at_risk)
            if not suspects and has_lasted and work.rested_s(copies) >= work.rest_s:
                return compared
            self._show(compared.values())
            if suspects and not is_waiting:
                is_waiting, left_s = True, since + patience_s - time.monotonic()
                self._run.progress.phase("waiting until the copies are like the references", left_s)
            at_rest = (c for c in suspects if work.rested_s(c.references) >= work.quiet_s)
            more |= await this.more_references(
                [c for c in at_rest if c not in more], MORE_REFERENCES
            )
            references = [
                r for cohort in cohorts for r in (*cohort.references, *more.get(cohort, ()))
            ]
            is_quiet = work.rested_s([*copies, *references]) >= work.quiet_s
            are_equally_old = all(c.has_equal_ages(work.read_at - work.rest_s) for c in suspects)
            has_had_time = work.read_at > since + patience_s and is_quiet and are_equally_old
            if not has_had_time and not work.is_overdue(since):
                continue
            # Only if the references have stopped changing is a copy wrong that has not.
            if not has_had_time and work.rested_s(references) < min(
                patience_s, self._run.plan.timeout_s
            ):
                raise work.restless(references)
            return {cohort: cohort.compare(more.get(cohort, ())) for cohort in cohorts}

    def _show(self, compared: Iterable[Comparison]) -> None:
        run = self._run
        for copy, differences in (pair for each in compared for pair in each.wrong.items()):
            is_new = copy not in self._shown and len(self._shown) < MAX_SHOWN
            if is_new and self._work.rested_s([copy]) >= REST_S:
                self._shown.add(copy)
                words = results.words(copy, differences, shows_values=run.plan.shows_values)
                run.progress.say(f"{run.now() / NS_PER_S:7.1f} s  differs so far: {words}")

    async def _compare_remainder(self, remainder: Remainder) -> None:
        work, run = self._work, self._run
        run.progress.phase("comparing what the copies have shared")
        for copy in [*work.copies.by_number.values()]:
            while copy.sample.stages[copy.stage].action is not Action.DELETE:
                await work.advance(copy)
        end = time.monotonic() + run.plan.patience_s
        while True:
            await work.next_state()
            differences, rested_s = (
                remainder.differences(work.remainder),
                work.rested_s(work.copies.by_number.values()),
            )
            if not differences and (rested_s >= work.rest_s or work.read_at > end):
                return
            if differences and work.read_at > end:
                run.outcome.found = [results.in_remainder(run, differences)]
                return
