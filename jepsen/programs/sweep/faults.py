"""Injects a fault at each write, each into a copy of its own.

A new leader, a new list and a restart all repair dropped work, so errors come after them:

    faults by the clock -> crashes -> errors and lost answers -> stale caches
"""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from random import Random
from typing import Final

from jepsen.programs.plan import Plan
from jepsen.programs.sweep.baseline import REFERENCES, Baseline
from jepsen.programs.sweep.cohort import Cohort
from jepsen.programs.sweep.copies import (
    AIMED,
    CRASH,
    ERROR,
    LOST_ANSWER,
    STALE_CACHE,
    Aim,
    Cell,
    SampleCopy,
)
from jepsen.programs.sweep.workload import MATCHED_S, Workload
from kvstore.testing.kinds.kubernetes_kinds import past_lease_s
from kvstore.testing.kinds.steps import Step
from kvstore.testing.recording.records import NS_PER_S, Fault
from kvstore.text.words import count

_AIM_S: Final = 0.15
"""Longest pause between two copies. In a long queue, a second reconcile would miss the error."""


def aimed(plan: Plan) -> list[str]:
    """Return the faults that come at each write."""
    names = plan.faults if plan.steps is None else [step.name for step in plan.steps]
    return [name for name in AIMED if name in names]


class Round:
    """One round of faults. Its coroutines raise Over and Untested.

    Attributes:
        cells: the copy for each write and fault.
    """

    def __init__(
        self, work: Workload, baselines: Sequence[Baseline], passed: Collection[Cell]
    ) -> None:
        self._work, self._run, self._passed = work, work.run, passed
        self._baselines = {each.sample: each for each in baselines}
        work.on_change = self._on_change
        self._watched = set(work.watched)
        self.cohorts = [
            Cohort(baseline, stage)
            for baseline in baselines
            for stage in range(len(baseline.expected))
            if stage <= len(baseline.sample.versions) or baseline.targets(stage)
        ]
        self.cells: dict[Cell, SampleCopy] = {}

    async def inject(self) -> None:
        """Inject all but the stale caches. Errors and lost answers stay armed for late writes."""
        work = self._work
        if CRASH in aimed(self._run.plan):
            await self._crash()
        self._run.progress.phase("creating a copy for each write and fault")
        lagging, failing = self._aim(STALE_CACHE), self._aim(ERROR) | self._aim(LOST_ANSWER)
        references: dict[SampleCopy, int] = {}
        for cohort in self.cohorts:
            cohort.references = [work.copies.add(cohort.baseline.sample) for _ in range(REFERENCES)]
            references |= dict.fromkeys(cohort.references, cohort.stage - 1)
        await self.prepare(lagging | failing | references)
        self._run.progress.phase("injecting a fault at each write")
        self._begin(ERROR, LOST_ANSWER)
        await work.advance(*references)
        await self._launch(failing)
        recovering = [*references, *failing]
        await work.until(lambda: work.rested_s(recovering) >= work.rest_s, self._run.plan.timeout_s)

    async def lag(self) -> None:
        """Inject the stale caches, in the time in which the errors could still do late damage."""
        work = self._work
        lagging = [copy for cell, copy in self.cells.items() if cell.fault == STALE_CACHE]
        self._begin(STALE_CACHE)
        for copy in lagging:  # one at a time, since all copies share a cache
            await work.advance(copy)
            await work.until(partial(getattr, copy, "is_hit"), self._run.plan.fault_s)
            await work.until(lambda: time.monotonic() > work.writes.lag_end, math.inf)
        await self._await_hits(lagging)
        _disarm(lagging)
        await work.until(lambda: time.monotonic() > work.writes.lag_end, math.inf)
        for cohort in self.cohorts:
            cohort.drop_incomparable()

    async def more_references(
        self, cohorts: Sequence[Cohort], number: int
    ) -> dict[Cohort, list[SampleCopy]]:
        """Return new references in the present stage of each cohort."""
        add = self._work.copies.add
        more = {each: [add(each.baseline.sample) for _ in range(number)] for each in cohorts}
        await self.prepare({c: each.references[0].stage for each, own in more.items() for c in own})
        return more

    async def prepare(self, goals: Mapping[SampleCopy, int]) -> None:
        """Take copies through the stages up to their goals, without faults."""
        work, baselines = self._work, self._baselines
        while behind := [copy for copy, stage in goals.items() if copy.stage < stage]:
            await work.advance(*behind)
            began = time.monotonic()
            while not work.is_overdue(began):
                await work.next_state()
                # Only rest shows that Kubernetes has made all the objects that the program deletes.
                waits_for_kubernetes = any(baselines[c.sample].has_foreign_objects for c in behind)
                is_certain = all(copy.has_matched for copy in behind) and not waits_for_kubernetes
                is_done = all(baselines[copy.sample].is_done(copy) for copy in behind)
                rest_s = MATCHED_S if is_certain else work.rest_s if is_done else work.quiet_s
                if work.rested_s(behind) >= rest_s:
                    break

    def _on_change(self, copy: SampleCopy) -> None:
        baseline = self._baselines.get(copy.sample)
        if baseline and not copy.has_matched and 0 <= copy.stage < len(baseline.expected):
            copy.has_matched = not baseline.differences(copy)

    def _aim(self, fault: str) -> dict[SampleCopy, int]:
        """Add a copy for each write. Return them with the stages in which they wait for a fault."""
        goals = {}
        for cohort in self.cohorts if fault in aimed(self._run.plan) else ():
            baseline, stage = cohort.baseline, cohort.stage
            for write in baseline.targets(stage):
                is_possible = fault != STALE_CACHE or write.resource.split("/")[0] in self._watched
                cell = Cell(baseline.sample, stage, write, fault)
                if is_possible and cell not in self._passed:
                    aim = Aim(fault=fault, stage=stage, write=write, fixed=baseline.fixed)
                    cohort.faulted.append(copy := self._work.copies.add(baseline.sample, aim))
                    self.cells[cell], goals[copy] = copy, stage - 1
        return goals

    def _begin(self, *names: str) -> list[Fault]:
        run, records = self._run, []
        for name in (each for each in names if each in aimed(run.plan)):
            copies = [copy for cell, copy in self.cells.items() if cell.fault == name]
            record = Fault(name, [], run.now(), run.now(), f"at {count(len(copies), 'write')}")
            number = max((step.number for step, _ in run.outcome.steps), default=0) + 1
            run.outcome.steps.append((Step(number, name), record))
            run.nemesis.injected.append(record)
            run.progress.say(f"{record.start / NS_PER_S:7.1f} s  {name} {record.detail}")
            records.append(record)
            for copy in copies:
                copy.fault = record
        return records

    async def _launch(self, copies: Collection[SampleCopy]) -> None:
        for copy in Random(self._run.plan.seed).sample(list(copies), len(copies)):
            await self._work.advance(copy)
            await self._work.until(partial(getattr, copy, "is_hit"), _AIM_S)
        await self._await_hits(copies)

    async def _await_hits(self, copies: Collection[SampleCopy]) -> None:
        work, began = self._work, time.monotonic()

        def is_in_vain() -> bool:
            return work.rested_s(copies) > 2 * work.rest_s or work.is_overdue(began)

        await work.until(lambda: all(copy.is_hit for copy in copies) or is_in_vain(), math.inf)

    def add_bystanders(self) -> dict[SampleCopy, int]:
        """Add a copy of each sample that is at rest when the next fault comes."""
        goals = {}
        for cohort in (each for each in self.cohorts if each.stage == 0):
            cohort.faulted.append(copy := self._work.copies.add(cohort.baseline.sample))
            copy.is_bystander, goals[copy] = True, 0
        return goals

    async def _crash(self) -> None:
        """All crashes share one restart, since each can cost a whole Lease."""
        run, work = self._run, self._work
        run.progress.phase("crashing the program at each write")
        crashing, bystanders = self._aim(CRASH), self.add_bystanders()
        await self.prepare(crashing | bystanders)
        [record] = self._begin(CRASH)
        for copy in bystanders:
            copy.fault = record

        def on_exit() -> None:
            _disarm(copy for copy in crashing if copy.is_hit)

        run.restarts.instead_of_crash = on_exit
        await self._launch(crashing)
        callers = {copy.aim.caller for copy in crashing if copy.aim and copy.aim.call}
        victims = {
            p: len(p.exits) for p in run.copies if p.running and (p.name in callers or not callers)
        }
        for process in victims:
            process.crash()
        await work.until(
            lambda: all(len(p.exits) > n for p, n in victims.items()), run.plan.timeout_s
        )
        _disarm(crashing)
        run.restarts.instead_of_crash = None
        record.targets = sorted(callers | {process.name for process in victims})
        record.effect, record.end = record.effect or len(victims), run.now()
        run.progress.phase("waiting until the program works again")
        probe = work.copies.add(self.cohorts[0].baseline.sample)
        await work.advance(probe)
        start_s = run.plan.timeout_s + past_lease_s(run.activity.ttl_s)
        await work.until(lambda: probe.made[0], max(start_s, run.plan.patience_s))


def _disarm(copies: Iterable[SampleCopy]) -> None:
    for aim in filter(None, (copy.aim for copy in copies)):
        aim.is_armed = False
