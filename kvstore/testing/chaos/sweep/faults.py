"""Injects each fault at each write, using a separate instance for each combination.

A new leader, a relist and a restart all repair dropped work, so errors are injected after them:

    timed faults -> crashes -> errors and lost responses -> stale caches
"""

import math
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from random import Random
from typing import Final

from kvstore.cluster.recording.records import NS_PER_S, Fault
from kvstore.nemesis.faults.controllers import past_lease_s
from kvstore.nemesis.steps import Step
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.sweep.baseline import REFERENCES, Baseline
from kvstore.testing.chaos.sweep.cohort import Cohort
from kvstore.testing.chaos.sweep.instances import (
    AIMED_FAULTS,
    CRASH,
    ERROR,
    LOST_RESPONSE,
    STALE_CACHE,
    Aim,
    Cell,
    Instance,
)
from kvstore.testing.chaos.sweep.workload import MATCHED_SETTLE_S, Workload
from kvstore.text.words import count

_HIT_WAIT_S: Final = 0.15
"""How long to wait for one instance's fault to hit before starting the next. Without this pause,
retries would queue up and miss the fault."""


def aimed(plan: Plan) -> list[str]:
    """Return the names of the plan's faults that are injected at each write."""
    names = plan.faults if plan.steps is None else [step.name for step in plan.steps]
    return [name for name in AIMED_FAULTS if name in names]


class Round:
    """One round of faults, with an instance for each cell. Raises ProgramEnded and Untested."""

    def __init__(
        self, work: Workload, baselines: Sequence[Baseline], passed: Collection[Cell]
    ) -> None:
        self._work = work
        self._run = work.run
        self._passed = passed
        self._baselines = {each.sample: each for each in baselines}
        work.on_change = self._on_change
        self._watched = set(work.watched)
        self.cohorts = [
            Cohort(baseline, stage)
            for baseline in baselines
            for stage in range(len(baseline.expected))
            if stage <= len(baseline.sample.versions) or baseline.targets(stage)
        ]
        self.cells: dict[Cell, Instance] = {}

    async def inject(self) -> None:
        """Inject every fault but stale caches. Errors and lost responses stay armed afterwards."""
        work = self._work
        if CRASH in aimed(self._run.plan):
            await self._crash()
        self._run.progress.phase("creating an instance for each write and fault")
        lagging = self._aim(STALE_CACHE)
        failing = self._aim(ERROR) | self._aim(LOST_RESPONSE)
        references: dict[Instance, int] = {}
        for cohort in self.cohorts:
            cohort.references = [
                work.instances.add(cohort.baseline.sample) for _ in range(REFERENCES)
            ]
            references |= dict.fromkeys(cohort.references, cohort.stage - 1)
        await self.prepare(lagging | failing | references)
        self._run.progress.phase("injecting a fault at each write")
        self._begin(ERROR, LOST_RESPONSE)
        await work.advance(*references)
        await self._launch(failing)
        recovering = [*references, *failing]
        await work.until(
            lambda: work.unchanged_s(recovering) >= work.settle_s, self._run.plan.timeout_s
        )

    async def lag(self) -> None:
        """Inject the stale-cache faults, while earlier errors have time to show delayed damage."""
        work = self._work
        lagging = [each for cell, each in self.cells.items() if cell.fault == STALE_CACHE]
        self._begin(STALE_CACHE)
        for instance in lagging:  # one at a time, since all instances share a cache
            await work.advance(instance)
            await work.until(partial(getattr, instance, "is_hit"), self._run.plan.fault_s)
            await work.until(lambda: time.monotonic() > work.writes.lag_end, math.inf)
        await self._await_hits(lagging)
        _disarm(lagging)
        await work.until(lambda: time.monotonic() > work.writes.lag_end, math.inf)
        for cohort in self.cohorts:
            cohort.drop_incomparable()

    async def more_references(
        self, cohorts: Sequence[Cohort], number: int
    ) -> dict[Cohort, list[Instance]]:
        """Return new references in the present stage of each cohort."""
        add = self._work.instances.add
        more = {each: [add(each.baseline.sample) for _ in range(number)] for each in cohorts}
        await self.prepare({c: each.references[0].stage for each, own in more.items() for c in own})
        return more

    async def prepare(self, goals: Mapping[Instance, int]) -> None:
        """Advance each instance to its goal stage, without faults."""
        work = self._work
        baselines = self._baselines
        while behind := [each for each, stage in goals.items() if each.stage < stage]:
            await work.advance(*behind)
            began = time.monotonic()
            while not work.is_overdue(began):
                await work.next_state()
                # Nothing signals that Kubernetes has created all its objects, so wait longer then.
                waits_for_kubernetes = any(baselines[c.sample].has_foreign_objects for c in behind)
                is_certain = all(each.has_matched for each in behind) and not waits_for_kubernetes
                is_done = all(baselines[each.sample].is_done(each) for each in behind)
                settle_s = work.settle_s if is_done else work.long_settle_s
                if work.unchanged_s(behind) >= (MATCHED_SETTLE_S if is_certain else settle_s):
                    break

    def _on_change(self, instance: Instance) -> None:
        baseline = self._baselines.get(instance.sample)
        if baseline and not instance.has_matched and 0 <= instance.stage < len(baseline.expected):
            instance.has_matched = not baseline.differences(instance)

    def _aim(self, fault: str) -> dict[Instance, int]:
        """Add an instance for each write. Return each with the stage that precedes its fault."""
        goals = {}
        for cohort in self.cohorts if fault in aimed(self._run.plan) else ():
            baseline = cohort.baseline
            stage = cohort.stage
            for write in baseline.targets(stage):
                is_possible = fault != STALE_CACHE or write.resource.split("/")[0] in self._watched
                cell = Cell(baseline.sample, stage, write, fault)
                if is_possible and cell not in self._passed:
                    aim = Aim(
                        fault=fault, stage=stage, write=write, fixed_words=baseline.fixed_words
                    )
                    cohort.faulted.append(
                        instance := self._work.instances.add(baseline.sample, aim)
                    )
                    self.cells[cell] = instance
                    goals[instance] = stage - 1
        return goals

    def _begin(self, *names: str) -> list[Fault]:
        run = self._run
        records = []
        for name in (each for each in names if each in aimed(run.plan)):
            instances = [each for cell, each in self.cells.items() if cell.fault == name]
            record = Fault(name, [], run.now(), run.now(), f"at {count(len(instances), 'write')}")
            number = max((step.number for step, _ in run.outcome.steps), default=0) + 1
            run.outcome.steps.append((Step(number, name), record))
            run.nemesis.injected.append(record)
            run.progress.say(f"{record.start / NS_PER_S:7.1f} s  {name} {record.detail}")
            records.append(record)
            for instance in instances:
                instance.fault = record
        return records

    async def _launch(self, instances: Collection[Instance]) -> None:
        for instance in Random(self._run.plan.seed).sample(list(instances), len(instances)):
            await self._work.advance(instance)
            await self._work.until(partial(getattr, instance, "is_hit"), _HIT_WAIT_S)
        await self._await_hits(instances)

    async def _await_hits(self, instances: Collection[Instance]) -> None:
        work = self._work
        began = time.monotonic()

        def should_give_up() -> bool:
            return work.unchanged_s(instances) > 2 * work.settle_s or work.is_overdue(began)

        await work.until(
            lambda: all(each.is_hit for each in instances) or should_give_up(), math.inf
        )

    def add_bystanders(self) -> dict[Instance, int]:
        """Add an instance of each sample that will be idle during the next fault."""
        goals = {}
        for cohort in (each for each in self.cohorts if each.stage == 0):
            cohort.faulted.append(instance := self._work.instances.add(cohort.baseline.sample))
            instance.is_bystander = True
            goals[instance] = 0
        return goals

    async def _crash(self) -> None:
        """Inject all crashes with one restart, since a restart may wait for a Lease to end."""
        run = self._run
        work = self._work
        run.progress.phase("crashing the program at each write")
        crashing = self._aim(CRASH)
        bystanders = self.add_bystanders()
        await self.prepare(crashing | bystanders)
        [record] = self._begin(CRASH)
        for instance in bystanders:
            instance.fault = record

        def on_exit() -> None:
            _disarm(each for each in crashing if each.is_hit)

        run.restarts.on_exit_before_crash = on_exit
        await self._launch(crashing)
        callers = {each.aim.caller for each in crashing if each.aim and each.aim.call}
        victims = {
            p: len(p.exits) for p in run.copies if p.running and (p.name in callers or not callers)
        }
        for process in victims:
            process.crash()
        await work.until(
            lambda: all(len(p.exits) > n for p, n in victims.items()), run.plan.timeout_s
        )
        _disarm(crashing)
        run.restarts.on_exit_before_crash = None
        record.targets = sorted(callers | {process.name for process in victims})
        record.effect = record.effect or len(victims)
        record.end = run.now()
        run.progress.phase("waiting until the program works again")
        probe = work.instances.add(self.cohorts[0].baseline.sample)
        await work.advance(probe)
        start_s = run.plan.timeout_s + past_lease_s(run.activity.ttl_s)
        await work.until(lambda: probe.stage_writes[0], max(start_s, run.plan.patience_s))


def _disarm(instances: Iterable[Instance]) -> None:
    for aim in filter(None, (each.aim for each in instances)):
        aim.is_armed = False
