"""The faults by the clock that come before a sweep, and the program's work during them.

They hit the whole program, which is what shows two leaders or a watch that does not come back.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from jepsen.programs.plan import Plan
from jepsen.programs.sweep.cohort import Cohort
from jepsen.programs.sweep.copies import (
    AIMED,
    ERROR,
    LOST_ANSWER,
    SampleCopy,
)
from jepsen.programs.sweep.faults import Round
from jepsen.programs.sweep.workload import Workload
from kvstore.testing.kinds.kubernetes_kinds import past_lease_s
from kvstore.testing.recording.records import Fault

_WORK_EVERY: Final = 0.4
"""Time between new copies during faults by the clock, as a share of a fault's usual time."""
_MAX_TIMED: Final = 300
_MAX_SPARES: Final = 20
"""Of each cohort: copies that are created during such faults, and that wait for one."""
_CONTEST_S: Final = 3.0
"""Two processes that have both written within this time may both take themselves for the leader."""
_SECONDS_PER_SPARE: Final = 10
_POLL_S: Final = 0.5


def by_the_clock(plan: Plan, *, has_lease: bool, has_anonymous_writes: bool) -> Plan | None:
    """Return the plan of the faults that come before those at each write, if any do."""
    if plan.steps is not None or plan.has_seconds or set(plan.named_faults).difference(AIMED):
        return plan
    names = [] if plan.named_faults else ["compact-watch", "fail"]
    if names and has_lease and plan.copies > 1:
        names.insert(0, "cut-copy")
    names += (n for n in (LOST_ANSWER, ERROR) if has_anonymous_writes and n in plan.faults)
    # The others close any run of several faults.
    owed = [n for n in names if n in ("cut-copy", "compact-watch") or not names[1:]]
    return replace(plan, faults=names, owed=owed, seconds=0, pause_s=0) if names else None


async def inject(work: Workload, this: Round) -> None:
    """Add the copies that have met these faults to the cohorts. Raises Over, Untested."""
    run = work.run
    plan = by_the_clock(
        run.plan,
        has_lease=bool(run.activity.ttl_s),
        has_anonymous_writes=bool(work.writes.anonymous),
    )
    if plan is None:
        return
    faults = len(plan.faults if plan.steps is None else plan.steps)
    number = min(faults + int(plan.seconds / _SECONDS_PER_SPARE), _MAX_SPARES)
    spares = {
        cohort: [
            work.copies.add(cohort.baseline.sample) for _ in range(number if cohort.stage else 0)
        ]
        for cohort in this.cohorts
    }
    goals = {copy: cohort.stage - 1 for cohort, own in spares.items() for copy in own}
    await this.prepare(goals | this.add_bystanders())
    task = asyncio.create_task(_faults(work, plan))
    try:
        await _keep_busy(work, task, spares)
    finally:
        if not run.over.is_set():  # or it ends at once, and records its last fault
            task.cancel()
        await asyncio.wait([task])
    task.result()


async def _faults(work: Workload, plan: Plan) -> None:
    run, injector = work.run, await work.run.inject(plan)
    # The check two-leaders grants a former leader one more Lease.
    end = time.monotonic() + past_lease_s(run.activity.ttl_s)
    while _is_contested(work) and time.monotonic() < end and not run.over.is_set():
        await run.wait(_POLL_S)
        await run.incidents.await_answers(run.progress)
    await injector.settle(time.monotonic() - _CONTEST_S, run.progress)


def _is_contested(work: Workload) -> bool:
    recent = (at > time.monotonic() - _CONTEST_S for at in work.writes.tried_at.copy().values())
    return bool(work.run.activity.ttl_s) and sum(recent) > 1


async def _keep_busy(
    work: Workload, task: asyncio.Task[None], spares: Mapping[Cohort, list[SampleCopy]]
) -> None:
    """During each fault, update and delete one spare, and create copies at the program's pace."""
    nemesis, newest, due = work.run.nemesis, list[SampleCopy](), 0.0
    last: Fault | None = None

    def has_just_begun() -> bool:
        return nemesis.has_begun and nemesis.current is not last

    def is_due() -> bool:
        """A fault such as pause-holder needs work before it can begin."""
        keeps_up = not newest or any(copy.made[0] for copy in newest) or work.writes.anonymous
        needs_work = nemesis.current or _is_contested(work)
        return has_just_begun() or bool(needs_work and keeps_up and time.monotonic() > due)

    while await work.until(lambda: task.done() or is_due(), math.inf) and not task.done():
        fault, is_new, newest = nemesis.current or last, has_just_begun(), []
        last = fault if is_new else last
        for cohort, own in spares.items():
            if cohort.stage == 0 and len(cohort.faulted) < _MAX_TIMED:
                newest.append(copy := work.copies.add(cohort.baseline.sample))
            elif own and is_new:
                copy = own.pop()
            else:
                continue
            copy.fault, copy.fault_stage = fault, cohort.stage
            cohort.faulted.append(copy)
            await work.advance(copy)
        due = time.monotonic() + _WORK_EVERY * work.run.plan.fault_s
