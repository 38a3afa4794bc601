"""Judges a strict run between its faults.

While a process recovers from an incident, the next fault waits. It could make the process start
afresh, which hides the bug, or keep a correct process from recovering.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Final

from kvstore.cluster.recording.run import Recording
from kvstore.nemesis.progress import Progress
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.checks import after_healing
from kvstore.testing.checks.verdict import Verdict

_POLL_S: Final = 0.25
_PAUSE_FACTOR: Final = 4
"""The pause between checks, as a multiple of their duration, since they slow the fault proxy."""


class Incidents:
    """The checks of one trial.

    Attributes:
        failed: the recording in which an error was first certain. A later one could differ.
        last: the latest verdict between two faults.
    """

    def __init__(self, plan: Plan, recording: Callable[[], Recording], over: asyncio.Event) -> None:
        self._plan = plan
        self._recording = recording
        self._over = over
        self._next_check_at = 0.0
        self.failed: Recording | None = None
        self.last: Verdict | None = None

    def judge(self) -> Verdict:
        """Judge the run so far. Call it in a thread of its own."""
        began = time.monotonic()
        recording = self._recording()
        verdict = self._plan.judge(recording)
        if verdict.failed_check:
            self.failed = recording
        self._next_check_at = time.monotonic() + _PAUSE_FACTOR * (time.monotonic() - began)
        return verdict

    async def await_recovery(self, progress: Progress, *, before_fault: bool = False) -> bool:
        """Wait while an incident is open, and end the run at an error. Return False on timeout."""
        may_skip = time.monotonic() < self._next_check_at and (
            self._plan.kubernetes or not before_fault
        )
        if not self._plan.strict or may_skip:
            return True
        began = time.monotonic()
        timed_out = False
        # Do not wait on Kubernetes, where the patience would take up most of the run. On etcd, wait
        # twice as long, since a process may be slow to learn that its lease has ended.
        longest_s = (
            0 if self._plan.kubernetes else 2 * after_healing.longest_wait_s(self._plan.patience_s)
        )
        while not self._over.is_set():
            self.last = verdict = await asyncio.to_thread(self.judge)
            if self.failed:
                self._over.set()
            elif not verdict.awaits_recovery or time.monotonic() > began + longest_s:
                timed_out = verdict.awaits_recovery and not self._plan.kubernetes
                break
            progress.fault("waiting for the program to answer the last fault")
            with contextlib.suppress(TimeoutError):
                rest_s = max(_POLL_S, self._next_check_at - time.monotonic())
                await asyncio.wait_for(self._over.wait(), rest_s)
        progress.fault("")
        return not timed_out
