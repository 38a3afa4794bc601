"""An event loop that tells a scheduler when each of its iterations begins, and times them.

On any other loop the scheduler works too, but learns of a new iteration only by running its jobs.
The first request after a pause then waits for one more iteration.
"""

from __future__ import annotations

import asyncio
import selectors
from time import perf_counter

from kvstore.scheduling.scheduler import Scheduler


class _Selector(selectors.DefaultSelector):
    """An iteration lasts from one wait for input to the next."""

    def __init__(self) -> None:
        super().__init__()
        self.scheduler = Scheduler()
        self.began = perf_counter()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.scheduler.iterations.observe(perf_counter() - self.began)
        ready = super().select(timeout)
        self.began = perf_counter()
        self.scheduler.renew(alone=len(ready) < 2)
        return ready


class EventLoop(asyncio.SelectorEventLoop):
    """The loop of a member's process."""

    def __init__(self) -> None:
        self._timed = _Selector()
        super().__init__(self._timed)

    def report_to(self, scheduler: Scheduler) -> None:
        """Report the iterations from now on."""
        self._timed.scheduler, self._timed.began = scheduler, perf_counter()
