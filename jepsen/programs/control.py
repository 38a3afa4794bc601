"""Runs the program without faults if the checks suspect a lost or left-over watch or key.

The two runs cannot overlap, because the program may have fixed ports and files. So a suspicion
ends a strict run with faults, and that run starts over if the control run clears the program.
"""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from jepsen.chaos.progress import Progress
from jepsen.programs import trial
from jepsen.programs.outcome import Outcome
from jepsen.programs.plan import Plan
from jepsen.programs.run import Run
from kvstore.testing.checks.verdict import Verdict
from kvstore.testing.recording import file
from kvstore.testing.recording.records import NS_PER_S
from kvstore.testing.recording.run import Recording

_POLL_S: Final = 1.0


class Control:
    """The control run of one command line. The trials of --shrink share it."""

    def __init__(self, run_trial: Callable[[Plan, Progress], Outcome]) -> None:
        self._run_trial = run_trial
        self._recording: Recording | None = None

    def trial(self, plan: Plan, progress: Progress) -> Outcome:
        """Run a trial with faults, and then a control run if the verdict depends on one."""
        plan = replace(plan, control=self._recording)
        outcome = self._run_trial(plan, progress)
        outcome.control = plan.control
        if outcome.untested or outcome.interrupted or outcome.differences:
            return outcome
        verdict = plan.judge(outcome.recording)
        if not verdict.needs_control:
            return outcome
        progress.say("A watch or a leased key seems lost or left over, so a control run follows.")
        self._run_control(plan, progress, outcome, verdict)
        if outcome.untested or outcome.interrupted or not verdict.errors:
            return outcome
        if replace(plan, control=outcome.control).judge(outcome.recording).errors:
            return outcome
        progress.say("The control run has cleared the program, so the faults start over.")
        return self.trial(plan, progress)  # recurses only once, as the control run now exists

    def _run_control(
        self, plan: Plan, progress: Progress, outcome: Outcome, verdict: Verdict
    ) -> None:
        directory = plan.directory / "control"
        directory.mkdir(exist_ok=True)
        fault_free = replace(plan, steps=(), faults=(), directory=directory)
        control = trial.run(fault_free, progress, phases=partial(self._observe, verdict))
        if control.interrupted:
            outcome.interrupted = True
            return
        if control.culprit or control.untested or self._recording is None:
            self._recording = plan.control
            outcome.culprit = control.culprit
            why = control.untested or "the program failed"
            outcome.untested = (
                f"the checks needed a control run without faults, but there {why}. The program must"
                f" be able to start again on an empty cluster; its logs are in {directory}"
            )
            return
        outcome.control = self._recording
        with contextlib.suppress(OSError):  # a full disk must not cost the verdict
            file.save(self._recording, directory)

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
