"""Takes a trial of ``--compare`` through a fixed amount of work, to its last state.

The work is that of ``--load``, or else the program's own until it exits.
"""

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.chaos import ending
from kvstore.testing.chaos.compare.expected import Expected
from kvstore.testing.chaos.compare.state import State
from kvstore.testing.chaos.convergence import Convergence, NotSettled
from kvstore.testing.chaos.outcome import Untested
from kvstore.testing.chaos.run import Run
from kvstore.testing.checks import futile

_POLL_S: Final = 0.05


class Goal(NamedTuple):
    """The state for which a trial of --compare waits.

    Attributes:
        expected: None in a reference.
        work_s: the time that the work has taken in the references.
        is_patient: a reference that waits as long as a run with faults would.
    """

    expected: Expected | None = None
    work_s: float = 0.0
    is_patient: bool = False


class Work:
    """Waits for a trial's work to end. Methods raise Untested, or return if the run has failed."""

    def __init__(self, run: Run, goal: Goal) -> None:
        self._run = run
        self._goal = goal
        self.is_reference = goal.expected is None
        references = goal.expected.references if goal.expected else ()
        deleted = (prefix for each in references for prefix in each.deleted)
        self._convergence = Convergence(run.plan, run.cluster, run.plane, deleted)
        run.on_change = self._convergence.change

    async def prepare(self) -> None:
        """Wait for a controller's first write, since faults on writes may start immediately."""
        if self._run.plan.kubernetes:
            await self._until(self._run.has_written, self._run.plan.timeout_s)

    async def complete(self, end: float) -> None:
        """Wait for the work to end, and record the state. The faults end at the monotonic `end`."""
        run = self._run
        extra_s = self._run.plan.timeout_s + self._goal.work_s
        if (load := run.load) is None:
            left_s = max(0.0, end - time.monotonic())
            await ending.wait_for_exits(run, left_s + extra_s, is_reference=self.is_reference)
            if run.outcome.overdue:
                return
        elif not load.exits:
            run.progress.phase("waiting for the load to end")
            if not await self._until(
                lambda: bool(load.exits), limit_s := run.plan.seconds + extra_s
            ):
                raise Untested(
                    f"the load still ran after {limit_s:.0f} s without faults; --compare needs one"
                    " that ends. If it needs more time, raise --timeout"
                )
        run.outcome.work_s = run.now() / NS_PER_S
        state = await self._last_state()
        if run.has_failed():
            return
        if self.is_reference and not run.has_written():
            why = futile.never_wrote(run.recording()) or "it wrote nothing"
            raise Untested(f"the program has left nothing to compare, as {why}")
        run.outcome.state = state
        run.outcome.still_ran = bool(run.running)

    async def _last_state(self) -> State:
        """Return the state once it has settled as expected, or once time is up."""
        run = self._run
        plan = self._run.plan
        expected, work_s, is_patient = self._goal

        async def is_over() -> bool:
            await run.incidents.await_recovery(run.progress)
            return run.has_failed() or not run.running

        def rest_s(state: State) -> float:
            idle_s = self._convergence.idle_s
            if expected is not None:
                return math.inf if expected.differences(state) else idle_s
            if is_patient or any(each.is_terminating for each in state.entries):
                return math.inf
            return idle_s

        if expected is None:
            run.progress.phase("waiting until nothing changes")
        else:
            run.progress.phase("waiting for the same state as without faults")
        limit_s = plan.patience_s + plan.timeout_s + work_s
        try:
            return await self._convergence.at_rest(rest_s, is_over, limit_s)
        except NotSettled as unsettled:
            if expected is None or unsettled.state is None:
                raise Untested(str(unsettled)) from None
            return unsettled.state  # compare it anyway: the references settled in less time

    async def _until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Wait until `condition` holds or the run fails. Return False on timeout."""
        end = time.monotonic() + seconds
        while not (condition() or self._run.has_failed()):
            if time.monotonic() > end:
                return False
            await asyncio.sleep(_POLL_S)
        return True
