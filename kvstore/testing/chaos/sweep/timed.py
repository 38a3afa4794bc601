"""Injects the timed faults that precede a sweep, and keeps the program busy during them.

These faults hit the whole program, so they reveal two leaders or a watch that is never resumed.
"""

import asyncio
import math
import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from kvstore.cluster.recording.records import Fault
from kvstore.nemesis.faults.controllers import past_lease_s
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.sweep.cohort import Cohort
from kvstore.testing.chaos.sweep.faults import Round
from kvstore.testing.chaos.sweep.instances import AIMED_FAULTS, ERROR, LOST_RESPONSE, Instance
from kvstore.testing.chaos.sweep.workload import Workload

_WORK_EVERY: Final = 0.4
"""Time between new instances during timed faults, as a share of a fault's usual duration."""
_MAX_TIMED: Final = 300
_MAX_SPARES: Final = 20
"""Limits per cohort: instances created during timed faults, and instances prepared for them."""
_RECENT_WRITE_S: Final = 3.0
"""The window in which writes from two processes suggest that both believe they lead."""
_SECONDS_PER_SPARE: Final = 10
_POLL_S: Final = 0.5


def timed_plan(plan: Plan, *, has_lease: bool, has_anonymous_writes: bool) -> Plan | None:
    """Return the plan of the timed faults, or None if there are none."""
    if (
        plan.steps is not None
        or plan.has_seconds
        or set(plan.named_faults).difference(AIMED_FAULTS)
    ):
        return plan
    names = [] if plan.named_faults else ["compact-watch", "fail"]
    if names and has_lease and plan.copies > 1:
        names.insert(0, "cut-copy")
    names += (n for n in (LOST_RESPONSE, ERROR) if has_anonymous_writes and n in plan.faults)
    # The remaining faults are closing faults, which any run with several faults injects anyway.
    required = [n for n in names if n in ("cut-copy", "compact-watch") or not names[1:]]
    return replace(plan, faults=names, owed=required, seconds=0, pause_s=0) if names else None


async def inject(work: Workload, round_: Round) -> None:
    """Inject the timed faults, and add the affected instances to the cohorts."""
    run = work.run
    plan = timed_plan(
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
            work.instances.add(cohort.baseline.sample) for _ in range(number if cohort.stage else 0)
        ]
        for cohort in round_.cohorts
    }
    goals = {each: cohort.stage - 1 for cohort, own in spares.items() for each in own}
    await round_.prepare(goals | round_.add_bystanders())
    task = asyncio.create_task(_faults(work, plan))
    try:
        await _keep_busy(work, task, spares)
    finally:
        if not run.over.is_set():  # otherwise the task ends by itself and records its last fault
            task.cancel()
        await asyncio.wait([task])
    task.result()


async def _faults(work: Workload, plan: Plan) -> None:
    run = work.run
    injector = await work.run.inject(plan)
    # The check "two-leaders" tolerates a former leader's writes for one Lease duration.
    end = time.monotonic() + past_lease_s(run.activity.ttl_s)
    while _may_have_two_leaders(work) and time.monotonic() < end and not run.over.is_set():
        await run.wait(_POLL_S)
        await run.incidents.await_recovery(run.progress)
    await injector.settle(time.monotonic() - _RECENT_WRITE_S, run.progress)


def _may_have_two_leaders(work: Workload) -> bool:
    recent = (
        at > time.monotonic() - _RECENT_WRITE_S for at in work.writes.tried_at.copy().values()
    )
    return bool(work.run.activity.ttl_s) and sum(recent) > 1


async def _keep_busy(
    work: Workload, task: asyncio.Task[None], spares: Mapping[Cohort, list[Instance]]
) -> None:
    """During each fault, update and delete a spare instance, and keep creating new instances."""
    nemesis = work.run.nemesis
    newest = list[Instance]()
    due = 0.0
    last: Fault | None = None

    def has_just_begun() -> bool:
        return nemesis.has_begun and nemesis.current is not last

    def is_due() -> bool:
        """Return whether to give the program more work, which faults like pause-holder wait for."""
        keeps_up = (
            not newest or any(each.stage_writes[0] for each in newest) or work.writes.anonymous
        )
        needs_work = nemesis.current or _may_have_two_leaders(work)
        return has_just_begun() or bool(needs_work and keeps_up and time.monotonic() > due)

    while await work.until(lambda: task.done() or is_due(), math.inf) and not task.done():
        fault = nemesis.current or last
        is_new = has_just_begun()
        newest = []
        last = fault if is_new else last
        for cohort, own in spares.items():
            if cohort.stage == 0 and len(cohort.faulted) < _MAX_TIMED:
                newest.append(instance := work.instances.add(cohort.baseline.sample))
            elif own and is_new:
                instance = own.pop()
            else:
                continue
            instance.fault = fault
            instance.fault_stage = cohort.stage
            cohort.faulted.append(instance)
            await work.advance(instance)
        due = time.monotonic() + _WORK_EVERY * work.run.plan.fault_s
