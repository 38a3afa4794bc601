"""One run of a program under faults.

    set-up -> start -> ready -> faults, one at a time -> heal -> exit, state or check -> recovery

The first failure ends the run, and so does the first certain error of a strict one.
"""

import asyncio
import contextlib
import shutil
import time
from collections.abc import Awaitable, Callable
from functools import partial

from kvstore.cluster.credentials.security import ROOT
from kvstore.cluster.kubernetes.programs import APISERVER, ControlPlaneError, require
from kvstore.nemesis import interrupts
from kvstore.nemesis.driver import start_cluster
from kvstore.nemesis.progress import Progress
from kvstore.testing.chaos import ending
from kvstore.testing.chaos.copies import CannotStart
from kvstore.testing.chaos.kubernetes import SET_UP_S, control_plane
from kvstore.testing.chaos.outcome import Outcome
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.run import Run
from kvstore.testing.chaos.sweep.phases import sweep
from kvstore.testing.chaos.work import Goal, Work

_Phases = Callable[[Run], Awaitable[None]]


def run(
    plan: Plan, progress: Progress, goal: Goal | None = None, phases: _Phases | None = None
) -> Outcome:
    """Run a trial, and end all its processes. `goal` is given only with --compare.

    `phases` replaces the usual phases. Raises NotStarted, CannotStart, ControlPlaneError.
    """
    phases = phases or (sweep if plan.sweeps else partial(_phases, goal=goal))
    if not interrupts.received():
        with contextlib.suppress(interrupts.Interrupted), interrupts.postponable() as stack:
            stack.callback(_delete_data, plan)
            try:
                return _run(plan, progress, phases, stack)
            except CannotStart, ControlPlaneError:
                stack.close()  # with the error, the cluster would print its logs
                raise
    return Outcome(plan.catalogue, interrupted=True)  # before the program has started


def _delete_data(plan: Plan) -> None:
    for data in plan.directory.glob("members/*/"):  # 65 MB each; the logs stay
        shutil.rmtree(data, ignore_errors=True)


def _run(plan: Plan, progress: Progress, phases: _Phases, stack: contextlib.ExitStack) -> Outcome:
    if plan.kubernetes:
        require(APISERVER)
    progress.phase("starting the cluster")
    names = [*plan.faults, *(step.name for step in plan.steps or ())]
    kinds = [plan.catalogue[name] for name in dict.fromkeys(names)]
    options = plan.cluster_options()
    members = plan.directory / "members"
    cluster = stack.enter_context(start_cluster(plan.size, members, kinds, **options))
    # Set root's password in case the program enables authentication. It is unused until then.
    cluster.root_password = cluster.root_password or ROOT
    plane = stack.enter_context(control_plane(plan, cluster, progress)) if plan.kubernetes else None
    runner = stack.enter_context(asyncio.Runner())
    return runner.run(_trial(Run(plan, cluster, progress, plane), phases))


async def _trial(run: Run, phases: _Phases) -> Outcome:
    if run.plane and run.plan.nodes:
        run.outcome.notes += run.plane.lacking
    return await run.through(partial(phases, run))


async def _phases(run: Run, goal: Goal | None) -> None:
    plan = run.plan
    outcome = run.outcome
    work = goal and Work(run, goal)
    if not (await run.first_call() and await run.is_ready()):
        return
    run.aiming.arm()
    if work:
        await work.prepare()
    end = (began := time.monotonic()) + plan.seconds
    if not (work and work.is_reference):
        await run.inject(plan)
    run.looping = False
    run.require_load()
    if run.has_failed():
        return
    if work and work.is_reference:
        await work.complete(end)
        return
    if run.plane and time.monotonic() - run.activity.idle_s() < began + SET_UP_S:
        outcome.notes.append(
            "The program changed no object during the faults. To give a controller work, apply"
            " objects, and keep changing them with --load."
        )
    must_exit = plan.loop or not plan.is_service
    if not must_exit or (work and plan.load):  # else the calls at its end are still to be hit
        run.aiming.disarm()
    healing = await run.heal()
    if work:
        await work.complete(end)
    if must_exit and not (outcome.overdue or run.has_failed()):
        end = max(end, run.restarts.last_at + plan.seconds)  # a restart may have reset its timer
        left_s = 0.0 if work else max(0.0, end - time.monotonic())
        await ending.wait_for_exits(run, left_s + plan.timeout_s)
    run.aiming.disarm()
    if not (outcome.overdue or outcome.gave_up):
        await ending.probe(run)
        await ending.run_on(run, healing)
