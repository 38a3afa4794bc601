"""Make one running member's wall clock jump or drift. Nothing may depend on it.

The library of `shim` does this, not libfaketime: it counts how often the wrong clock was read,
which proves that the fault had an effect, and it does not read a file each time. The monotonic
clock stays right, as when an operator sets the date. Our server reads the date only for log lines
and compactions, so the fault requests a compaction if the wrong clock has not been read.
"""

import contextlib
from contextlib import ExitStack

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.nemesis.faults import shim
from kvstore.nemesis.faults.base import Done, Fault, Resource
from kvstore.nemesis.faults.maintenance import Compact

JUMPS_S = (-86_400.0, -3_600.0, -30.0, 30.0, 3_600.0, 86_400.0)
DRIFTS = (-0.9, -0.1, 0.1, 1.0, 10.0)
"""Seconds gained per second. At -0.9 the clock runs at a tenth of its speed."""
CLOCK_READ_S = 5.0


class WallClock(Fault):
    """Shift a running member's wall clock by between 30 s and one day, then set it right."""

    name = "wall-clock"
    _resources = Resource.STORE

    @classmethod
    def prepare(cls, cluster: Cluster, stack: ExitStack) -> None:
        shim.install(cluster)

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return shim.missing(cluster)

    def begin(self) -> Done:
        victim = self.leader_or_any()  # prefer the leader, since it expires the leases
        self._shim = shim.Shim(self.cluster.members[victim])
        self._before = self._shim.clock_hits
        return Done(self.names([victim]), self.move())

    def move(self) -> str:
        jump = self.random.choice(JUMPS_S)
        self._shim.clock(jump)
        return f"{jump:+g} s"

    def end(self, done: Done) -> None:
        if self._shim.clock_hits == self._before:
            compaction = Compact(self.cluster, self.random).begin()
            done.detail += f", compaction {compaction.detail}"  # the checkers read this revision
        with contextlib.suppress(NotInTime):
            wait_until(lambda: self._shim.clock_hits > self._before, CLOCK_READ_S, "a clock read")
        done.effect = self._shim.clock_hits - self._before
        self._shim.clock(0.0)


class ClockDrift(WallClock):
    """Make a running member's clock run too fast or too slow, then set it right."""

    name = "clock-drift"

    def move(self) -> str:
        drift = self.random.choice(DRIFTS)
        self._shim.clock(0.0, drift)
        return f"{drift:+g} s a second"
