"""Long runs: hours without a fault alternate with half a minute of many faults, for days.

The fault-free hours are simulated in full: members tick, send heartbeats, commit, compact,
checkpoint leases and compare hashes, and clients send occasional requests. So long leases expire,
and slow leaks show. A day is affordable because the heartbeat interval is as long as etcd's guide
advises for distant members.
"""

from typing import Final

from jepsen.simulator.plan import DAY_S, Plan
from jepsen.simulator.requests import LONG_TTLS_S
from jepsen.simulator.simulator import Simulation
from kvstore.testing.simulation.machines.loop import Violation

FAULT_FREE_S: Final = (1800.0, 6 * 3600.0)
"""Shortest and longest time without faults."""
PAUSE_FACTOR: Final = 1000.0
"""Multiplies the clients' pauses in fault-free periods, which makes them some minutes long."""
MAX_IDLE_BYTES: Final = 50_000
"""Most bytes that an idle member may hold in buffers."""
MAX_IDLE_TASKS: Final = 60
"""Most tasks that an idle member may have, apart from its open calls' tasks."""
TASKS_PER_CALL: Final = 5
"""Most tasks that an open call may have."""


class LongRun(Simulation):
    """A simulation that lasts `Plan.days` virtual days."""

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
            self.world.slow_down(PAUSE_FACTOR)
            self._run_for(min(self._random.uniform(*FAULT_FREE_S), max(end - self.loop.now, 0.0)))
            self.checks.count("calm time")
            self._find_leaks()
            self.world.speed_up()
            if self.loop.now >= end:
                return
            self._resume_chaos()

    def _find_leaks(self) -> None:
        """Raise Violation if a member holds more buffers or tasks than an idle member needs."""
        for node in self.checks.members():
            if (held := node.buffered_bytes()) > MAX_IDLE_BYTES:
                raise Violation(f"{node.name} holds {held} bytes in buffers after a calm time")
            tasks = node.aio.open_tasks()
            calls = len(node.calls)
            if tasks > MAX_IDLE_TASKS + TASKS_PER_CALL * calls:
                raise Violation(f"{node.name} has {tasks} tasks for {calls} calls")


def simulation_of(plan: Plan) -> Simulation:
    return LongRun(plan) if plan.days else Simulation(plan)
