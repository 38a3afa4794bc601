"""The members, proxy, processes and recorder of one simulated run."""

import itertools
from typing import Final

from kvstore.cluster.proxies.rpcs.activity import Activity
from kvstore.cluster.recording.recorder import Recorder
from kvstore.testing.simulation.event_loop import ProgramLoop
from kvstore.testing.simulation.invariants import Invariants
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.members import Members
from kvstore.testing.simulation.process import Process
from kvstore.testing.simulation.relay import Proxy

FIRST_PID: Final = 5_000_000
"""The first simulated pid. It exceeds real pids, so a client made at import time sees a fork."""


class World:
    """The members, the proxy and the processes. Times count from when the members serve.

    Attributes:
        culprit: the process in which the run has failed, if it has failed in one.
    """

    def __init__(self, seed: int) -> None:
        self.loop = Loop(seed)
        self.loops: list[ProgramLoop] = []
        self._pids = itertools.count(FIRST_PID)
        self.processes: dict[str, Process] = {}
        self.culprit: Process | None = None
        self._began = 0.0
        self.recorder = Recorder(lambda: self.now_ns)
        self.activity = Activity()
        self.proxy = Proxy(self.new_loop("proxy"))
        self.proxy.follow(self.recorder, self.activity)
        self.members = Members(self.loop, self.recorder.now, self.proxy.changed)
        self.invariants = Invariants(self.members.contents, self.loop.fail)
        self.members.on_revision = self.invariants.evaluate

    def start(self) -> None:
        self.members.start()
        self._began = self.loop.now

    @property
    def now_ns(self) -> int:
        return round((self.loop.now - self._began) * 1e9)

    def new_loop(self, name: str, *, may_block: bool = False, pid: int = 0) -> ProgramLoop:
        """Return an event loop, by default with the next pid."""
        loop = ProgramLoop(self.loop, name, pid or next(self._pids), may_block=may_block)  # type: ignore[abstract]
        self.loops.append(loop)
        return loop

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
            loop.close_tasks()
        self.members.close()
