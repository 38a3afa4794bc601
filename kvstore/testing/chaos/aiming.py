"""Decides when a trial's faults on the kinds of calls are allowed, and records them."""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from kvstore.cluster.recording.records import NS_PER_S
from kvstore.nemesis.aimer import Aimer, Shot
from kvstore.nemesis.progress import Progress
from kvstore.nemesis.steps import AIMED
from kvstore.testing.chaos.outcome import Outcome
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.processes import CHECK

_QUIET_NS: Final = NS_PER_S
"""How long after its last hit a failure counts as over. A library retries sooner."""
_POLL_S: Final = 0.1


class Aiming:
    """Gives the outcome an aimer, if the plan has a fault for it."""

    def __init__(
        self, plan: Plan, outcome: Outcome, now: Callable[[], int], progress: Progress
    ) -> None:
        self._outcome = outcome
        self._now = now
        self._progress = progress
        faults = [name for name in AIMED if name in plan.faults and plan.steps is None]
        steps = [step for step in plan.steps or () if step.call]
        self._aimer = Aimer(
            plan.kinds,
            now,
            self._on_shot,
            faults=faults,
            spared=plan.spared,
            steps=steps,
            examiner=CHECK,
        )
        if (faults or steps or plan.is_further) and not plan.kubernetes:
            outcome.aimer = self._aimer
        # The checks learn from a service's undisturbed start, so further runs hit that.
        self._aimer.is_armed = not (plan.ready or (plan.is_service and faults))

    def arm(self) -> None:
        self._aimer.is_armed = True

    def disarm(self) -> None:
        self._aimer.is_armed = False

    async def finish(self, end: float, over: asyncio.Event) -> None:
        """Wait until all listed steps have hit and are over, at most until the monotonic `end`."""
        while self._is_busy() and not over.is_set() and time.monotonic() < end:
            await asyncio.sleep(_POLL_S)

    def _is_busy(self) -> bool:
        ends = (shot.fault.end for shot in self._aimer.shots.copy())
        return bool(self._aimer.pending) or any(self._now() < end + _QUIET_NS for end in ends)

    def _on_shot(self, shot: Shot) -> None:
        fault = shot.fault
        self._outcome.steps.append((shot.step, fault))
        self._progress.say(f"{fault.start / NS_PER_S:7.1f} s  {fault.name} {fault.detail}")
