"""Takes a trial of ``--compare`` through a fixed amount of work, to its last state.

The work is that of the samples' load, or of ``--load``, or else the program's own until it exits.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, NamedTuple

from jepsen.chaos.compare.expected import Expected
from jepsen.chaos.compare.state import State
from jepsen.chaos.program.convergence import Convergence, Restless
from jepsen.chaos.program.plan import Plan
from jepsen.chaos.program.samples import LoadError, SampleLoad
from jepsen.chaos.progress import Progress
from kvstore.testing import Cluster
from kvstore.testing.kube.control_plane import ControlPlane
from kvstore.testing.recording.records import Fault

_SHORT_QUIET_S: Final = 2.0
"""Enough where little depends on it, as before the faults."""
_POLL_S: Final = 0.05


class Goal(NamedTuple):
    """The state for which a trial of --compare waits.

    Attributes:
        expected: None in a reference.
        work_s: the time that the work has taken in the references.
        first: the state of the first reference, in the second.
        is_patient: a reference that waits as long as a run with faults would.
    """

    expected: Expected | None = None
    work_s: float = 0.0
    first: State | None = None
    is_patient: bool = False


class Untested(Exception):
    """The run says nothing about the program. The text says why, as a clause."""


class Work:
    """Its methods raise Untested, and return early once `has_failed` says that the run has."""

    def __init__(
        self,
        plan: Plan,
        goal: Goal,
        cluster: Cluster,
        plane: ControlPlane | None,
        progress: Progress,
        has_failed: Callable[[], bool],
    ) -> None:
        self._plan, self.goal, self._progress, self._has_failed = plan, goal, progress, has_failed
        self._convergence = Convergence(plan, cluster, plane)
        self.change = self._convergence.change
        self._samples: SampleLoad | None = None
        self._steps: asyncio.Task[None] | None = None
        self._are_faults_over = False
        if plane and not plan.load:
            self._samples = SampleLoad(plane._api, plan.manifests, plan.seconds)

    @property
    def is_the_programs(self) -> bool:
        """Whether the work ends when the program exits, as it does without a load."""
        return self._samples is None and not self._plan.load

    def read_samples(self) -> list[str]:
        """Return notes on them. Call this before the program starts."""
        with _load_errors():
            if self._samples:
                self._samples.read_samples()
        return self._samples.notes if self._samples else []

    async def prepare(self, has_written: Callable[[], bool]) -> None:
        """Create the first copies of the samples, if any, and let the program begin its work."""
        timeout_s = self._plan.timeout_s
        if self._samples is None:
            if self._plan.kubernetes:  # after a short load, the faults on writes come at once
                await self._until(has_written, timeout_s)
            return
        self._progress.phase("creating the first objects")
        await self._await_load(asyncio.create_task(self._samples.prepare()), timeout_s)
        await self._until(has_written, timeout_s)

        async def is_over() -> bool:
            return self._has_failed()

        with contextlib.suppress(Restless):  # the end of a reference will say so
            await self._convergence.at_rest(lambda _: _SHORT_QUIET_S, is_over, timeout_s)

    def accompany(
        self, current: Callable[[], Fault | None], is_closing: Callable[[], bool]
    ) -> None:
        """Start the steps of the samples' load. `current` returns the fault in force."""

        async def steps(samples: SampleLoad) -> None:
            await samples.accompany(current, is_closing, lambda: self._are_faults_over)
            await samples.finish()

        if self._samples:
            self._steps = asyncio.create_task(steps(self._samples))

    async def finish(self, load_runs: Callable[[], bool]) -> None:
        """Wait for the end of the load, after the faults."""
        self._are_faults_over = True
        limit_s = self._plan.seconds + self._plan.timeout_s + self.goal.work_s
        if self._steps is None and not load_runs():
            return
        self._progress.phase("waiting for the load to end")
        if self._steps:
            await self._await_load(self._steps, limit_s)
        elif not await self._until(lambda: not load_runs(), limit_s):
            raise Untested(
                f"the load still ran after {limit_s:.0f} s without faults; --compare needs one that"
                " ends. If it needs more time, raise --timeout"
            )

    async def last_state(self, is_over: Callable[[], Awaitable[bool]]) -> State:
        """Wait until the state is as expected, or has had its time.

        Args:
            is_over: returns whether the program has exited or failed.
        """
        plan, (expected, work_s, first, is_patient) = self._plan, self.goal

        def rest_s(state: State) -> float:
            quiet_s = self._convergence.quiet_s
            if expected is not None:
                return math.inf if expected.differences(state) else quiet_s
            if is_patient or any(each.is_terminating for each in state.entries):
                return math.inf
            # The first reference has shown that nothing follows. Many objects make that certain.
            is_known = plan.kubernetes and first and Expected([first, state]).differ_only_by_chance
            return _SHORT_QUIET_S if is_known else quiet_s

        if expected is None:
            self._progress.phase("waiting until nothing changes")
        else:
            self._progress.phase("waiting for the same state as without faults")
        limit_s = plan.patience_s + plan.timeout_s + work_s
        try:
            return await self._convergence.at_rest(rest_s, is_over, limit_s)
        except Restless as restless:
            if expected is None or restless.state is None:
                raise Untested(str(restless)) from None
            return restless.state  # the references came to rest in less time

    async def close(self) -> None:
        """Stop the samples' load."""
        if self._steps:
            self._steps.cancel()
            await asyncio.gather(self._steps, return_exceptions=True)

    async def _await_load(self, task: asyncio.Task[None], seconds: float) -> None:
        assert self._samples is not None
        try:
            if not await self._until(task.done, seconds):
                slow = f"the load still ran after {seconds:.0f} s; raise --timeout"
                raise Untested(self._samples.failure or slow)
            with _load_errors():
                if task.done():
                    task.result()
        finally:
            task.cancel()

    async def _until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Return False if the time has run out."""
        end = time.monotonic() + seconds
        while not (condition() or self._has_failed()):
            if time.monotonic() > end:
                return False
            await asyncio.sleep(_POLL_S)
        return True


@contextlib.contextmanager
def _load_errors() -> Iterator[None]:
    try:
        yield
    except LoadError as error:
        raise Untested(str(error)) from None
