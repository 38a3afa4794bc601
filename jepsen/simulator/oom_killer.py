"""Ends simulated members that hold too much memory."""

from collections.abc import Callable, Sequence
from typing import Final

from jepsen.simulator.checks import Checks
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.node import Node

POLL_S: Final = 0.05
"""Interval for checking the memory of each process."""
DOWN_S: Final = 0.5
"""Mean time until a process that was killed for its memory starts again."""


class OomKiller:
    def __init__(
        self,
        loop: Loop,
        nodes: Sequence[Node],
        checks: Checks,
        most_bytes: int,
        crash: Callable[[Node, float], None],
    ) -> None:
        """`most_bytes` is the memory limit (0: none). `crash(node, down_s)` kills a member."""
        self.stopped = not most_bytes
        self._loop = loop
        self._nodes = nodes
        self._checks = checks
        self._most_bytes = most_bytes
        self._crash = crash

    def start(self) -> None:
        """Check the memory of all processes periodically, until `stopped` is set."""
        if self.stopped:
            return
        self._loop.after(POLL_S, "kernels look", self.start)
        for node in self._nodes:
            if node.up and node.held_bytes() > self._most_bytes:
                self._checks.count("killed: out of memory")
                self._crash(node, self._loop.random.expovariate(1 / DOWN_S))
