"""Long lives of a cluster: hours without a fault, then half a minute with many, for days.

Nothing is left out of the calm: members tick, send heartbeats, commit, compact by schedule, write
checkpoints of leases and compare their data as they do on real machines, and clients ask now and
then. So leases of hours expire in time, and what leaks slowly shows. What makes a day affordable
is that heartbeats are as seldom as etcd's guide advises between distant members.
"""

from __future__ import annotations

from typing import Final

from jepsen.sim.plan import DAY_S, Plan
from jepsen.sim.requests import LONG_TTLS_S
from jepsen.sim.simulator import Simulation
from kvstore.testing.world.loop import Violation

CALM_S: Final = (1800.0, 6 * 3600.0)
"""Shortest and longest time without faults."""
LEISURE: Final = 1000.0
"""How much longer than in an ordinary run clients pause in calm times: some minutes."""
REST_BYTES: Final = 50_000
"""Most that a member without work may hold in buffers."""
REST_TASKS: Final = 60
"""Most tasks that it may have, next to those of open calls."""
CALL_TASKS: Final = 5
"""Most tasks that an open call may have."""


class Days(Simulation):
    """A run of `Plan.days`."""

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan)
        self.longest_ttl_s = max(LONG_TTLS_S)
        self._random = plan.stream("days")

    def _chaos(self) -> None:
        end = self.plan.days * DAY_S
        self._begin()
        while True:
            self._run_for(self.plan.chaos_s)
            self._recover()
            self.world.relax(LEISURE)
            self._run_for(min(self._random.uniform(*CALM_S), max(end - self.loop.now, 0.0)))
            self.checks.count("calm time")
            self._find_leaks()
            self.world.hurry()
            if self.loop.now >= end:
                return
            self._resume_chaos()

    def _find_leaks(self) -> None:
        """Raise Violation if a member holds more than one without work needs."""
        for node in self.checks.members():
            if (held := node.machine.buffered_bytes()) > REST_BYTES:
                raise Violation(f"{node.name} holds {held} bytes in buffers after a calm time")
            tasks, calls = node.aio.open_tasks(), len(node.calls)
            if tasks > REST_TASKS + CALL_TASKS * calls:
                raise Violation(f"{node.name} has {tasks} tasks for {calls} calls")


def simulation_of(plan: Plan) -> Simulation:
    """Make the run that a plan describes."""
    return Days(plan) if plan.days else Simulation(plan)
