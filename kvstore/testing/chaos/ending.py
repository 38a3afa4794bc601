"""The phases of a run after healing."""

import asyncio
import contextlib
from typing import Final

from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Exit, Role
from kvstore.testing.chaos import restarts
from kvstore.testing.chaos.copies import Copy
from kvstore.testing.chaos.outcome import Untested
from kvstore.testing.chaos.processes import CHECK
from kvstore.testing.chaos.run import Run
from kvstore.testing.checks import after_healing
from kvstore.testing.checks.verdict import FAULT_FREE_S
from kvstore.text.words import count

CHECK_AGAIN_S: Final = 1.0
_STABLE_POLL_S: Final = 0.2


async def wait_for_exits(run: Run, seconds: float, *, is_reference: bool = False) -> None:
    """Wait for a program that must exit. Raises Untested in a reference."""
    run.progress.phase("waiting for the program to exit", seconds)
    await run.wait(seconds)
    if not run.over.is_set() and is_reference:
        raise Untested(
            f"the program still ran after {seconds:.0f} s without faults; --compare needs one"
            " that exits, or a --load that does. If it needs more time, raise --timeout"
        )
    if not run.over.is_set():
        copy = next((copy for copy in run.copies if copy.running), run.copies[0])
        run.outcome.overdue = copy, seconds


async def probe(run: Run) -> None:
    """Run the user's --ready and --check."""
    plan = run.plan
    # Wait for a copy that kill-copy has restarted. With --supervised, `_stays_up` does that.
    if plan.ready and not plan.supervised and run.readiness.is_awaited:
        await run.is_ready()
    if plan.check and run.outcome.culprit is None:
        may_exit = not (plan.supervised or plan.compare or plan.kubernetes)
        if plan.may_take_s and run.running and may_exit:
            run.progress.phase("waiting for the program to exit", plan.may_take_s)
            await run.wait(plan.may_take_s)
        if not run.has_failed():
            await _check(run, run.processes.shell(CHECK, plan.check, Role.CHECK))


async def _check(run: Run, check: Copy) -> None:
    """Run the check until it passes: a service may need time to recover."""
    run.progress.phase("checking", run.plan.timeout_s)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(run.plan.timeout_s):
            while True:
                last_try = run.over.is_set()
                if await check.run() == 0:
                    if failed := len(check.exits) - 1:
                        note = f"The check failed {count(failed, 'time')} before it passed."
                        run.outcome.notes.append(note)
                    return
                if last_try:
                    break
                await run.wait(CHECK_AGAIN_S)
    if not check.exits:
        check.exits.append(Exit(run.now(), f"hung for {run.plan.timeout_s:g} s"))
    run.fail(check)


async def run_on(run: Run, healing: int) -> None:
    """Let the program run without faults, until it can be judged."""
    await _run_without_faults(run, healing)
    if run.plan.supervised:
        await _stays_up(run, healing)


async def _run_without_faults(run: Run, healing: int) -> None:
    """Let the program run on without faults, so that the last incidents can be judged."""
    plan = run.plan
    stays = plan.strict or plan.is_only_a_service
    if not (stays or plan.supervised) and run.outcome.culprit is None:
        run.passed_at = run.now()
    may_take_s = 0 if plan.check or plan.compare else plan.may_take_s
    waits = after_healing.waits(
        lambda: (run.now() - healing) / NS_PER_S,
        run.incidents.judge,
        max(FAULT_FREE_S, may_take_s) if stays else 0,
        after_healing.longest_wait_s(plan.patience_s),
    )
    while not run.over.is_set() and (wait_s := await asyncio.to_thread(next, waits, 0.0)):
        run.progress.phase("waiting without faults", wait_s)
        await run.wait(wait_s)
    alive = not run.over.is_set() and not run.incidents.failed
    run.outcome.still_ran |= plan.is_only_a_service and alive
    if plan.strict and not (plan.check or plan.compare or plan.supervised) and alive:
        run.outcome.notes.append(
            "The program still ran, and was stopped. To wait for its exit, pass --timeout."
        )


async def _stays_up(run: Run, healing: int) -> None:
    """Wait until each copy is at work again, and has not exited for a while."""
    timeout_s = run.plan.timeout_s
    run.progress.phase("waiting until the program stays up")
    while not run.over.is_set() and not run.has_failed():
        if run.plan.ready and run.readiness.is_awaited and not await run.is_ready():
            return
        starts = {copy: copy.exits[-1].time for copy in run.copies if copy.exits}
        up_s = (run.now() - max([healing, *starts.values()])) / NS_PER_S
        restarted = (copy for copy in starts if copy.running)
        silent = next((c for c in restarted if not run.calls_of(c.name, starts[c])), None)
        if silent is None and up_s >= restarts.STABLE_S:
            return
        if silent is not None and up_s >= timeout_s:
            why = f"made no call after its restart at {starts[silent] / NS_PER_S:.1f} s"
            run.fail(silent, f"the service {why}; if it needs longer, raise --timeout")
        await run.wait(_STABLE_POLL_S)
