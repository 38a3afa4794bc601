"""Decides whether a copy that has exited starts again, as its supervisor would."""

import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from kvstore.cluster.proxies.rpcs.activity import Activity
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Exit
from kvstore.nemesis.driver import Nemesis
from kvstore.nemesis.progress import Progress
from kvstore.testing.chaos.copies import Copy
from kvstore.testing.chaos.kubernetes import Deployment
from kvstore.testing.chaos.outcome import Outcome
from kvstore.testing.chaos.plan import Plan

STABLE_S: Final = 10.0
"""How long a supervised copy must stay up after healing to count as recovered."""
CRASH_LOOP: Final = 3
"""How many exits after healing are a crash loop, if --patience ran out before the last start."""
MAX_LEASE_S: Final = 60
"""Cap on the time allowed for an old lease to expire, as its keys may block a restarted copy."""
_REPEAT_NS: Final = 2 * NS_PER_S
"""An exit this soon after the previous one is not printed, so a crash loop cannot flood stdout."""


class Restarts:
    """The restart policy of one trial.

    Attributes:
        healing: when the faults were over, once they are.
        on_exit_before_crash: called on an excused exit, while a sweep imitates a crash.
        last_at: when a copy was last started again, on the monotonic clock.
    """

    def __init__(
        self,
        plan: Plan,
        deployment: Deployment | None,
        nemesis: Nemesis,
        activity: Activity,
        outcome: Outcome,
        progress: Progress,
        fail: Callable[[Copy, str], None],
    ) -> None:
        self._plan = plan
        self._deployment = deployment
        self._nemesis = nemesis
        self._activity = activity
        self._outcome = outcome
        self._progress = progress
        self._fail = fail
        self.healing: int | None = None
        self.on_exit_before_crash: Callable[[], None] | None = None
        self.last_at = 0.0

    def follows(self, copy: Copy, code: int) -> bool:
        """Return whether a restart follows the exit that a copy has just made, and record that."""
        if self.on_exit_before_crash and not copy.crashed:
            self.on_exit_before_crash()
            self.excuse(copy, " just before kill-copy", noted=False)
        elif not (
            copy.crashed or self._stepped_down(copy, code) or self._is_supervised(copy, code)
        ):
            return False
        self.last_at = time.monotonic()
        return True

    def _stepped_down(self, copy: Copy, code: int) -> bool:
        """Return whether a controller has exited because it had lost its Lease."""
        plan = self._plan
        if not (code or plan.is_service or plan.compare):
            return False  # a successful exit is how such a run normally ends
        if not (self._deployment and self._deployment.has_lost_lease(copy, self.healing)):
            return False
        self.excuse(copy, " after it had lost its Lease", noted=bool(code))
        return True

    def _is_supervised(self, copy: Copy, code: int) -> bool:
        plan = self._plan
        must_exit = plan.compare and not (plan.load or plan.kubernetes)
        has_finished = not code and (plan.loop or must_exit)
        after_a_fault = self._nemesis.current or self._has_hit()
        if not plan.supervised or has_finished or not after_a_fault:
            return False
        if not (exits := self._crash_loop(copy)):
            self.excuse(copy, "", noted=True)
            return True
        end = copy.exits[-1]
        times = f"{exits} exits after healing"
        if code:
            copy.exits[-1] = replace(end, text=f"{end.text} in a crash loop of {times}")
        else:  # exit code 0 could be a finished job or a service that gave up
            self._fail(
                copy, f"the program kept exiting with code 0 ({times}); for a job, add --loop"
            )
        return False

    def _has_hit(self) -> bool:
        """The outcome has the aimed faults, but gets a timed one only once the members serve."""
        return any(fault.effect for fault in self._nemesis.injected) or bool(self._outcome.hits)

    def _crash_loop(self, copy: Copy) -> int:
        """Return the number of a copy's exits since healing if they are a crash loop, or 0."""
        if self.healing is None:
            return 0
        exits = [end.time for end in copy.exits if end.time > self.healing]
        excused_s = self._plan.patience_s + min(self._activity.ttl_s, MAX_LEASE_S)
        is_loop = len(exits) >= CRASH_LOOP and exits[-2] > self.healing + excused_s * NS_PER_S
        return len(exits) if is_loop else 0

    def excuse(self, copy: Copy, why: str, *, noted: bool) -> None:
        end = copy.exits[-1] = Exit(copy.exits[-1].time, copy.exits[-1].text + why)
        is_a_repeat = copy.exits[1:] and end.time - copy.exits[-2].time < _REPEAT_NS
        if not is_a_repeat:
            self._progress.say(f"{end.time / NS_PER_S:7.1f} s  {copy.name} {end.text}")
        if noted:
            self._outcome.restarted.append((copy, end))
