"""Everything that one run consists of, and what it has recorded."""

from __future__ import annotations

import itertools
from collections import deque
from typing import Final

from kvstore.testing.calls.activity import Activity
from kvstore.testing.calls.record import Record
from kvstore.testing.report.program_run import Change
from kvstore.testing.simulation.event_loop import ProgramLoop
from kvstore.testing.simulation.members import Members
from kvstore.testing.simulation.process import Process
from kvstore.testing.simulation.relay import Proxy
from kvstore.testing.world.loop import Loop

MAX_RECORDS: Final = 200_000
FIRST_PID: Final = 5_000_000
"""Above any real one, so a client that was made at import time sees another process."""


class World:
    """The members, the proxy and the processes. Times are nanoseconds of the loop's clock.

    Attributes:
        culprit: the process in which the run has failed, if it has failed in one.
    """

    def __init__(self, seed: int, *, summarize: bool) -> None:
        self.loop = Loop(seed)
        self.loops: list[ProgramLoop] = []
        self._pids = itertools.count(FIRST_PID)
        self.processes: dict[str, Process] = {}
        self.calls: deque[Record] = deque(maxlen=MAX_RECORDS)
        self.changes: deque[Change] = deque(maxlen=MAX_RECORDS if summarize else 0)
        self.culprit: Process | None = None
        self.activity = Activity(summarize=summarize)
        self.proxy = Proxy(self.new_loop("proxy"))
        self.proxy.follow(self.activity)
        self.proxy.observe(self.calls.append)
        self.members = Members(self.loop, self._on_change)

    @property
    def now_ns(self) -> int:
        return round(self.loop.now * 1e9)

    def new_loop(self, name: str, *, may_block: bool = False, pid: int = 0) -> ProgramLoop:
        """Return an event loop, by default with the next pid."""
        loop = ProgramLoop(self.loop, name, pid or next(self._pids), may_block=may_block)  # type: ignore[abstract]
        self.loops.append(loop)
        return loop

    def _on_change(self, change: Change) -> None:
        self.changes.append(change)
        if change.key in self.activity.claims:
            self.proxy.changed(change)

    def fail(self, error: BaseException, process: Process) -> None:
        """End the run, unless it has failed already."""
        self.loop.fail(error)
        if self.culprit is None and self.loop.failure is error:
            self.culprit = process

    def close(self) -> None:
        """Close all tasks, so that nothing is left for the garbage collector to run."""
        for loop in self.loops:
            loop.kill()
        for loop in reversed(self.loops):
            loop.bury()
        self.members.close()
