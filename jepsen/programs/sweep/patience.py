"""Waits until copies are like their references, or until it is fair to blame the program."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from jepsen.programs.compare.findings import first_few
from jepsen.programs.sweep import results
from jepsen.programs.sweep.cohort import Cohort, Comparison
from jepsen.programs.sweep.copies import CRASH, STALE_CACHE, SampleCopy
from jepsen.programs.sweep.faults import Round
from jepsen.programs.sweep.workload import REST_S, Workload
from kvstore.testing.recording.records import NS_PER_S

MORE_REFERENCES: Final = 8
"""Before a copy is blamed. Three references often agree on a value that has only a few choices."""


class Patience:
    """Its coroutines raise Over and Untested.

    Attributes:
        retired: the copies that had passed, and were deleted to relieve the program.
    """

    def __init__(self, work: Workload) -> None:
        self._work, self._run = work, work.run
        self.retired: set[SampleCopy] = set()
        self._shown: set[object] = set()
        self._relieved_at = -math.inf

    async def wait(
        self, this: Round, cohorts: Sequence[Cohort], rest_s: float
    ) -> dict[Cohort, Comparison]:
        """Return the last comparisons. Copies pass only if they stay right for `rest_s`."""
        work, plan, began = self._work, self._run.plan, time.monotonic()
        more: dict[Cohort, list[SampleCopy]] = {}
        is_announced = False
        while True:
            await work.next_state()
            copies = [copy for cohort in cohorts for copy in cohort.copies]
            rested_s = min(work.rested_s(copies), work.read_at - work.writes.lag_end)
            # Comparing costs time that a busy program needs, and shows nothing while it works.
            if rested_s < REST_S and work.read_at < began + work.quiet_s:
                continue
            compared = {cohort: cohort.compare() for cohort in cohorts}
            suspects = {
                cohort: each for cohort, each in compared.items() if each.wrong or each.doubts
            }
            # A reference that is not like the baseline yet may be waiting for Kubernetes.
            are_finished = all(each.has_matched for c in cohorts for each in c.references)
            has_lasted = self._has_lasted(copies, rest_s if are_finished else work.quiet_s)
            if not suspects and rested_s >= work.rest_s and has_lasted:
                return compared
            self.show(suspects.values())
            if suspects and not is_announced:
                is_announced = True
                self._run.progress.phase(
                    f"giving each copy at least {plan.patience_s:g} s to become like the references"
                )
            is_overloaded = min(rested_s, work.writes.busy_s()) >= work.quiet_s
            if suspects and is_overloaded and self._relieved_at < began:
                await work.delete(copy for own in more.values() for copy in own)
                more.clear()
                await self._relieve(compared)
            # More references would take the capacity again that has just been freed.
            if suspects and work.read_at < self._relieved_at + plan.patience_s:
                continue
            due = [
                c for c in suspects if c not in more and work.rested_s(c.references) >= work.quiet_s
            ]
            more |= await this.more_references(due, MORE_REFERENCES)
            references = [r for c in cohorts for r in (*c.references, *more.get(c, ()))]
            is_quiet = work.rested_s([*copies, *references]) >= work.quiet_s
            are_equally_old = all(c.has_equal_ages(work.read_at - work.rest_s) for c in suspects)
            has_had_time = is_quiet and are_equally_old and work.read_at > self._deadline(suspects)
            if not has_had_time:
                if not work.is_overdue(max(began, self._deadline(suspects) - plan.patience_s)):
                    continue
                # A copy that keeps changing is wrong only if the references have stopped.
                if work.rested_s(references) < min(plan.patience_s, plan.timeout_s):
                    raise work.restless(references)
            if is_overloaded:
                self._drop_starved(suspects)
            return {cohort: cohort.compare(more.get(cohort, ())) for cohort in cohorts}

    def show(self, compared: Iterable[Comparison]) -> None:
        """Print each way to differ once."""
        run = self._run
        for copy, differences in (pair for each in compared for pair in each.wrong.items()):
            symptom = results.symptom(copy, differences)
            if symptom not in self._shown and self._work.rested_s([copy]) >= REST_S:
                self._shown.add(symptom)
                words = results.words(copy, differences, shows_values=run.plan.shows_values)
                run.progress.say(f"{run.now() / NS_PER_S:7.1f} s  differs so far: {words}")

    def _has_lasted(self, copies: Iterable[SampleCopy], seconds: float) -> bool:
        """A cache that has caught up leaves no retry pending that could do damage later."""
        at_risk = (copy for copy in copies if not (copy.aim and copy.aim.fault == STALE_CACHE))
        return all(self._work.read_at >= copy.changed_at + seconds for copy in at_risk)

    def _deadline(self, suspects: Mapping[Cohort, Comparison]) -> float:
        """The references have come after all faults on the whole program."""
        copies = [c for cohort, each in suspects.items() for c in (*cohort.references, *each.wrong)]
        times = (max(copy.acted_at, copy.aim.hit_at if copy.aim else 0.0) for copy in copies)
        return max(self._relieved_at, self._work.restarted_at, *times) + self._run.plan.patience_s

    async def _relieve(self, compared: Mapping[Cohort, Comparison]) -> None:
        """So many copies can starve others: a priority queue serves those of a restart last."""
        self._run.progress.say(
            "The program is never idle, so the copies that have passed are deleted."
        )
        for cohort, each in compared.items():
            if not each.doubts:
                self.retired.update(copy for copy in each.judged if copy not in each.wrong)
            cohort.faulted = [copy for copy in cohort.faulted if copy not in self.retired]
        await self._work.delete(self.retired)
        self._relieved_at = time.monotonic()

    def _drop_starved(self, suspects: Mapping[Cohort, Comparison]) -> None:
        """Leave the copies unjudged to which a busy program has not come since its restart."""
        wrong = (copy for each in suspects.values() for copy in each.wrong)
        starved = [c for c in wrong if c.aim and c.aim.fault == CRASH and not c.aim.is_resumed]
        for cohort in suspects:
            cohort.faulted = [copy for copy in cohort.faulted if copy not in starved]
        if starved:
            self._run.outcome.notes.append(
                f"These copies still differed after {CRASH}, but were not judged:"
                f" {first_few([copy.title for copy in starved])}. The program was never idle, so"
                " it may have had no time for them, or it may have lost that work."
            )
