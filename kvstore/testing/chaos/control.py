"""Runs the program without faults, if only that can tell whether a fault has done harm.

That is so if the checks suspect a lost or left-over watch or key, and if the program has not
exited: it may be a test that hangs, or a service.

The two runs cannot overlap, because the program may have fixed ports and files. So a suspicion
ends a strict run with faults, and that run starts over if the control run clears the program.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Final

from kvstore.cluster.recording import file
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Exit, Recording
from kvstore.nemesis.progress import Progress
from kvstore.testing.chaos import trial
from kvstore.testing.chaos.outcome import Outcome
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.run import STOPPED, Run
from kvstore.testing.checks.verdict import Verdict

_POLL_S: Final = 1.0


class Control:
    """The control run of one command line. The trials of --shrink share it."""

    def __init__(self, run_trial: Callable[[Plan, Progress], Outcome]) -> None:
        self._run_trial = run_trial
        self._recording: Recording | None = None
        self._staying: int | None = None
        """The number of copies that do not exit without faults, once that is known."""

    def trial(self, plan: Plan, progress: Progress) -> Outcome:
        """Run a trial with faults, and then a control run if the verdict depends on one."""
        plan = replace(plan, control=self._recording)
        outcome = self._run_trial(plan, progress)
        if outcome.hung and not (plan.loop or plan.compare or outcome.untested):
            self._judge_hang(plan, progress, outcome)
            plan = replace(plan, control=self._recording)
        outcome.control = plan.control
        if outcome.untested or outcome.interrupted or outcome.differences:
            return outcome
        verdict = plan.judge(outcome.recording)
        if not verdict.needs_control:
            return outcome
        progress.say("A watch or a leased key seems lost or left over, so a control run follows.")
        self._run_control(plan, progress, outcome, partial(self._observe, verdict))
        if outcome.untested or outcome.interrupted or not verdict.errors:
            return outcome
        if replace(plan, control=outcome.control).judge(outcome.recording).errors:
            return outcome
        progress.say("The control run has cleared the program, so the faults start over.")
        return self.trial(plan, progress)  # recurses only once, as the control run now exists

    def _judge_hang(self, plan: Plan, progress: Progress, outcome: Outcome) -> None:
        """Let a hang stand as a failure only if the program exits without faults."""
        if self._staying is None and outcome.hits:
            progress.say(
                "The program has not exited, so a control run shows whether it does without faults."
                " For a service, --strict or --check saves that run."
            )
            self._run_control(plan, progress, outcome, partial(self._await_exits, outcome))
        if outcome.hits and self._staying is not None and self._staying < outcome.hung:
            outcome.notes.append("Without faults, it exits.")
            return
        if outcome.culprit in outcome.processes:  # else it is the control run's
            outcome.culprit = None
        outcome.hung = 0
        outcome.recording = _without_hang(outcome.recording)
        if outcome.interrupted or outcome.untested:
            outcome.notes.append("The program had not exited after the faults.")
            return
        outcome.is_service = True
        outcome.notes.append(
            f"The program did not exit within {outcome.recording.end / NS_PER_S:.0f} s even without"
            " faults, so only the checks have judged it. If it is a test that needs longer, raise"
            " --timeout. For a service, --strict looks harder."
        )

    def _run_control(
        self,
        plan: Plan,
        progress: Progress,
        outcome: Outcome,
        observe: Callable[[Run], Awaitable[None]],
    ) -> None:
        directory = plan.directory / "control"
        directory.mkdir(exist_ok=True)
        fault_free = replace(plan, steps=(), faults=(), directory=directory)
        control = trial.run(fault_free, progress, phases=observe)
        if control.interrupted:
            self._recording = plan.control
            outcome.interrupted = True
            return
        if control.culprit or control.untested or self._recording is None:
            self._recording = plan.control
            self._staying = None
            outcome.culprit = control.culprit
            why = control.untested or "the program failed"
            outcome.untested = (
                f"the verdict needed a control run without faults, but there {why}. The program"
                f" must be able to start again on an empty cluster; its logs are in {directory}"
            )
            return
        outcome.control = self._recording
        with contextlib.suppress(OSError):  # a full disk must not cost the verdict
            file.save(self._recording, directory)

    async def _await_exits(self, hung: Outcome, run: Run) -> None:
        """Give the program as much time as it has had with faults."""
        if not (await run.first_call() and await run.is_ready()):
            return
        end = hung.recording.end
        run.progress.phase("control run without faults", (end - run.now()) / NS_PER_S)
        while run.running >= hung.hung and run.now() < end and not run.over.is_set():
            await run.wait(min(_POLL_S, (end - run.now()) / NS_PER_S))
        self._recording = run.recording()
        self._staying = run.running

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


def _without_hang(recording: Recording) -> Recording:
    """Return the recording as if chaos had stopped the program. A hang is its only failure."""
    processes = [
        replace(p, exits=[Exit(end.time, STOPPED) if end.failed else end for end in p.exits])
        for p in recording.processes
    ]
    return replace(recording, processes=processes)
