"""Waits until a sweep's instances match their references, or the program has had enough time.

An *instance* is one copy of a sample resource. A `Cohort` holds the instances that got a fault, and
*references* that got none. A controller never reports that it has finished, so `Patience.wait`
must infer it from the time without changes. An early verdict would blame a controller that is
backing off, or miss damage that a late retry does. These times decide, with their defaults:

    SETTLE_S        1.5 s   without a change, before a comparison is worth its cost
    long_settle_s    12 s   without a change, before an instance counts as final
    patience_s       65 s   from the last action or fault on an instance, to repair it
    timeout_s        30 s   on top of patience_s, for instances that never stop changing

Example: `fail-write` hits an instance at 0 s, and the controller leaves a ClusterRole behind.

    1.5 s   The first comparison finds the difference. The loop goes on comparing.
     12 s   The references are final. Three can agree on a random value by chance, so the sweep
            creates `MORE_REFERENCES`. They count only in the last comparison.
     65 s   The time is up, and everything is final. `wait` returns the difference.

If the controller deletes the ClusterRole at 20 s instead, the instance matches from then on. It
must stay unchanged for the `settle_s` that the caller passes, here 12 s, so it passes at 32 s.

Two cases depart from this course:

- A program that writes for `long_settle_s` without a pause or any progress is *overloaded*, and
  may never get to the instances that differ. Once in each wait, `_shed_load` deletes those that
  have passed, and `patience_s` begins again. If the program is still overloaded at the end, the
  instances that it has not handled since a crash are left unjudged.
- If the references themselves never stop changing, nothing can be compared: the run is `Untested`.
"""

import math
import time
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Final

from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.chaos.compare.findings import first_few
from kvstore.testing.chaos.sweep import results
from kvstore.testing.chaos.sweep.cohort import Cohort, Comparison
from kvstore.testing.chaos.sweep.faults import Round
from kvstore.testing.chaos.sweep.instances import CRASH, STALE_CACHE, Instance
from kvstore.testing.chaos.sweep.workload import SETTLE_S, Workload

MORE_REFERENCES: Final = 8
"""Extra references made before a difference is reported, since three often agree by chance."""
_Results = Mapping[Cohort, Comparison]


class Patience:
    """Gives the program time to converge. Its coroutines raise ProgramEnded and Untested.

    Attributes:
        retired: the instances that had passed, and were deleted to relieve the program.
    """

    def __init__(self, work: Workload) -> None:
        self._work = work
        self._run = work.run
        self.retired: set[Instance] = set()
        self._shown: set[object] = set()
        self._shed_load_at = -math.inf

    async def wait(self, round_: Round, cohorts: Sequence[Cohort], settle_s: float) -> _Results:
        """Return the last comparisons. Instances pass only if they match for `settle_s`."""
        work = self._work
        patience_s = self._run.plan.patience_s
        began = time.monotonic()
        more: dict[Cohort, list[Instance]] = {}
        is_announced = False
        while True:
            unchanged_s = await self._await_pause(cohorts, began)
            compared = {cohort: cohort.compare() for cohort in cohorts}
            suspects = {cohort: each for cohort, each in compared.items() if each.differs}
            if suspects:
                self.show(suspects.values())
                if not is_announced:
                    goal = f"at least {patience_s:g} s to become like the references"
                    self._run.progress.phase(f"giving each instance {goal}")
                is_announced = True
            elif unchanged_s >= work.settle_s and self._are_stable(cohorts, settle_s):
                return compared
            is_overloaded = min(unchanged_s, work.writes.busy_s()) >= work.long_settle_s
            if suspects and is_overloaded and self._shed_load_at < began:
                await work.delete(chain(*more.values()))
                more.clear()
                await self._shed_load(compared)
            # More references would use up the capacity that the deletions have just freed.
            if suspects and work.read_at < self._shed_load_at + patience_s:
                continue
            due = [c for c in suspects if c not in more and self._have_settled(c.references)]
            more |= await round_.more_references(due, MORE_REFERENCES)
            if self._is_time_up(cohorts, suspects, chain(*more.values()), began):
                if is_overloaded:
                    self._drop_starved(suspects)
                return {cohort: cohort.compare(more.get(cohort, ())) for cohort in cohorts}

    async def _await_pause(self, cohorts: Sequence[Cohort], began: float) -> float:
        """Wait for a lull and return its length. Comparing sooner would only slow the program."""
        work = self._work
        while True:
            await work.next_state()
            since_lag_s = work.read_at - work.writes.lag_end
            unchanged_s = min(work.unchanged_s(_instances(cohorts)), since_lag_s)
            if unchanged_s >= SETTLE_S or work.read_at >= began + work.long_settle_s:
                return unchanged_s

    def _have_settled(self, instances: Iterable[Instance]) -> bool:
        return self._work.unchanged_s(instances) >= self._work.long_settle_s

    def _is_time_up(
        self, cohorts: Sequence[Cohort], suspects: _Results, more: Iterable[Instance], began: float
    ) -> bool:
        """Return whether the differences are final. Raises Untested if references never settle."""
        work = self._work
        plan = self._run.plan
        deadline = self._deadline(suspects)
        references = [*(each for cohort in cohorts for each in cohort.references), *more]
        have_settled = self._have_settled([*_instances(cohorts), *references])
        are_equally_old = all(c.has_equal_ages(work.read_at - work.settle_s) for c in suspects)
        if have_settled and are_equally_old and work.read_at > deadline:
            return True
        is_overdue = work.is_overdue(max(began, deadline - plan.patience_s))
        # A changing instance is wrong only if the references have stopped changing.
        if is_overdue and work.unchanged_s(references) < min(plan.patience_s, plan.timeout_s):
            raise work.unsettled_error(references)
        return is_overdue

    def show(self, compared: Iterable[Comparison]) -> None:
        """Print each kind of difference once."""
        run = self._run
        for instance, differences in (pair for each in compared for pair in each.wrong.items()):
            symptom = results.symptom(instance, differences)
            if symptom not in self._shown and self._work.unchanged_s([instance]) >= SETTLE_S:
                self._shown.add(symptom)
                words = results.describe(instance, differences, shows_values=run.plan.shows_values)
                run.progress.say(f"{run.now() / NS_PER_S:7.1f} s  differs so far: {words}")

    def _are_stable(self, cohorts: Sequence[Cohort], seconds: float) -> bool:
        """Return whether the instances have been unchanged long enough to rule out late damage."""
        if not all(each.has_matched for cohort in cohorts for each in cohort.references):
            seconds = self._work.long_settle_s  # a reference may be waiting for Kubernetes
        # Exclude stale-cache faults: once the cache has caught up, no retry is left to do damage.
        at_risk = (i for i in _instances(cohorts) if not (i.aim and i.aim.fault == STALE_CACHE))
        return all(self._work.read_at >= each.changed_at + seconds for each in at_risk)

    def _deadline(self, suspects: _Results) -> float:
        """Return when the suspects' time to converge ends. The references were advanced after all
        faults on the whole program, so their times cover those faults."""
        instances = [
            c for cohort, each in suspects.items() for c in (*cohort.references, *each.wrong)
        ]
        times = (max(each.acted_at, each.aim.hit_at if each.aim else 0.0) for each in instances)
        return max(self._shed_load_at, self._work.restarted_at, *times) + self._run.plan.patience_s

    async def _shed_load(self, compared: _Results) -> None:
        """Delete the passed instances, which can starve others in a controller's priority queue."""
        self._run.progress.say(
            "The program is never idle, so the instances that have passed are deleted."
        )
        for cohort, each in compared.items():
            if not each.disagreements:
                self.retired.update(
                    instance for instance in each.checked if instance not in each.wrong
                )
            cohort.faulted = [each for each in cohort.faulted if each not in self.retired]
        await self._work.delete(self.retired)
        self._shed_load_at = time.monotonic()

    def _drop_starved(self, suspects: _Results) -> None:
        """Exclude the instances that an overloaded program has not handled since its restart."""
        wrong = (instance for each in suspects.values() for instance in each.wrong)
        starved = [c for c in wrong if c.aim and c.aim.fault == CRASH and not c.aim.is_resumed]
        for cohort in suspects:
            cohort.faulted = [each for each in cohort.faulted if each not in starved]
        if starved:
            self._run.outcome.notes.append(
                f"These instances still differed after {CRASH}, but were not judged:"
                f" {first_few([each.title for each in starved])}. The program was never idle, so"
                " it may have had no time for them, or it may have lost that work."
            )


def _instances(cohorts: Iterable[Cohort]) -> list[Instance]:
    return [each for cohort in cohorts for each in cohort.instances]
