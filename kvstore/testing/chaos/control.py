"""Runs the program without faults, if only that can tell whether a fault has done harm.

That is so if the checks suspect a lost or left-over watch or key, and if a program that should
exit has stalled: it may hang, or it may always pause for that long.

The two runs cannot overlap, because the program may have fixed ports and files. So a suspicion
ends a strict run with faults, and that run starts over if the control run clears the program.
"""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from kvstore.cluster.recording import file
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Exit, Recording
from kvstore.nemesis.progress import Progress
from kvstore.testing.chaos import stalls, trial
from kvstore.testing.chaos.outcome import Outcome
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.run import Run
from kvstore.testing.checks.verdict import Verdict

_POLL_S: Final = 1.0
_HANG_FACTOR: Final = 2
"""A hang lasts this many times as long as any stall without faults, since machines vary."""


class Control:
    """The control run of one command line. The trials of --shrink share it."""

    def __init__(self, run_trial: Callable[[Plan, Progress], Outcome]) -> None:
        self._run_trial = run_trial
        self._recording: Recording | None = None
        self._usual_stall_s: float | None = None
        """The longest stall without faults, once it is known. It is infinite without an exit."""

    def trial(self, plan: Plan, progress: Progress) -> Outcome:
        """Run a trial with faults, and then a control run if the verdict depends on one."""
        plan = replace(plan, control=self._recording)
        outcome = self._run_trial(plan, progress)
        outcome.control = plan.control
        if outcome.overdue and not (outcome.untested or outcome.interrupted):
            self._judge_hang(plan, progress, outcome)
        if outcome.untested or outcome.interrupted or outcome.differences or outcome.overdue:
            return outcome
        verdict = plan.judge(outcome.recording)
        if not verdict.needs_control:
            return outcome
        progress.say("A watch or a leased key seems lost or left over, so a control run follows.")
        if self._run_control(plan, progress, outcome, partial(self._observe, verdict)):
            outcome.control = self._recording
        else:
            self._recording = plan.control
        if outcome.untested or outcome.interrupted or not verdict.errors:
            return outcome
        if replace(plan, control=outcome.control).judge(outcome.recording).errors:
            return outcome
        progress.say("The control run has cleared the program, so the faults start over.")
        return self.trial(plan, progress)  # recurses only once, as the control run now exists

    def _judge_hang(self, plan: Plan, progress: Progress, outcome: Outcome) -> None:
        """Fail a program that has stalled, if it exits without faults and never stalls so long."""
        assert outcome.overdue is not None
        recording = outcome.recording
        stall_s = stalls.final_s(recording)
        if not outcome.hits or stall_s < max(plan.timeout_s, stalls.longest_ttl_s(recording)):
            return
        if self._usual_stall_s is None:
            progress.say("The program has stalled, so a control run shows whether it always does.")
            once = replace(plan, loop=False)
            control = self._run_control(once, progress, outcome, partial(_await_exits, recording))
            if control is None:
                return
            self._usual_stall_s = (
                math.inf if control.still_ran else stalls.longest_s(control.recording)
            )
        if stall_s > _HANG_FACTOR * self._usual_stall_s:
            outcome.culprit, waited_s = outcome.overdue
            outcome.hung = True
            text = f"still ran {waited_s:.0f} s after healing, without progress for {stall_s:.0f} s"
            outcome.recording = _with_failure(recording, outcome.culprit.name, text)
            outcome.notes.append("Without faults, it exits.")

    def _run_control(
        self,
        plan: Plan,
        progress: Progress,
        outcome: Outcome,
        observe: Callable[[Run], Awaitable[None]],
    ) -> Outcome | None:
        """Return the control run, or None after noting in `outcome` why it is of no use."""
        directory = plan.directory / "control"
        directory.mkdir(exist_ok=True)
        fault_free = replace(plan, steps=(), faults=(), directory=directory)
        control = trial.run(fault_free, progress, phases=observe)
        if control.interrupted:
            outcome.interrupted = True
            return None
        if control.culprit or control.untested:
            outcome.culprit = control.culprit
            outcome.untested = cannot_repeat(control, directory)
            return None
        with contextlib.suppress(OSError):  # a full disk must not cost the verdict
            file.save(control.recording, directory)
        return control

    async def _observe(self, verdict: Verdict, run: Run) -> None:
        """Record the control run until it confirms a suspicion, or has run long enough."""
        if not (await run.first_call() and await run.is_ready()):
            return
        end = run.now() + verdict.control_ns
        run.progress.phase("control run without faults", verdict.control_ns / NS_PER_S)
        await run.wait((min(each.certain_at for each in verdict.suspicions) - run.now()) / NS_PER_S)
        while True:
            is_over = run.over.is_set() or run.now() > end
            self._recording = run.recording()
            judge = replace(run.plan, control=self._recording).judge
            if is_over or (await asyncio.to_thread(judge, verdict.run.recording)).errors:
                return
            await run.wait(_POLL_S)


def cannot_repeat(control: Outcome, directory: Path) -> str:
    """Return why a run says nothing about the program, if its control run has failed."""
    who = "check" if control.has_failed_check else "program"
    why = control.untested or f"the {who} failed"
    return (
        f"the verdict needed a control run without faults, but there {why}. Either it always does,"
        " or files from an earlier run are in the way: the program must be able to start again, so"
        f" let --setup remove them. The logs are in {directory}"
    )


async def _await_exits(stalled: Recording, run: Run) -> None:
    """Give the program as much time as it has had with faults."""
    if await run.first_call() and await run.is_ready():
        left_s = (stalled.end - run.now()) / NS_PER_S
        run.progress.phase("control run without faults", left_s)
        await run.wait(left_s)
    run.outcome.still_ran = bool(run.running)


def _with_failure(recording: Recording, name: str, text: str) -> Recording:
    """Return the recording with a failure in place of the moment when chaos stopped a copy."""
    failure = Exit(recording.end, text, failed=True)
    processes = [
        replace(each, exits=[*each.exits[:-1], failure]) if each.name == name else each
        for each in recording.processes
    ]
    return replace(recording, processes=processes)
