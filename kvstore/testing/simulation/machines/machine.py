"""The part of a simulated member that its connections and its processor see.

It also models the time that data costs. A run is small, so its machines are slow: a hundred
kilobytes stand for the gigabytes of a real store. The trade-off: bytes alone count, not the number
of keys.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Any, Final, Protocol

from kvstore.server.main.assembly import Parts
from kvstore.server.main.process import Server
from kvstore.testing.simulation.machines.aio import new_event_loop
from kvstore.testing.simulation.machines.loop import Loop, Process
from kvstore.testing.simulation.machines.network import Network
from kvstore.testing.simulation.machines.random_config import RandomConfig

MIN_PAUSE_S: Final = 0.0005
"""The shortest pause of a process. Shorter work accumulates until it adds up to this."""


class OpenCall(Protocol):
    """A client's call that a machine is serving; see `rpc.Exchange`."""

    work: asyncio.Future[Any] | None
    unread_bytes: int

    def died(self) -> None: ...


class Machine:
    """A machine that runs at most one server process. A subclass starts and ends that process."""

    # These are replaced at each start.
    parts: Parts
    server: Server

    def __init__(
        self,
        name: str,
        machine_id: int,
        loop: Loop,
        network: Network,
        around: RandomConfig,
        count: Callable[[str], None],
    ) -> None:
        """Args:
        machine_id: its address in `network`.
        count: counts a notable event for the run's statistics.
        """
        self.name = name
        self.id = machine_id
        self.loop = loop
        self.network = network
        self.around = around
        self.count = count
        self.process = Process()
        self.aio = new_event_loop(loop, self.process, name)
        self.up = False
        """Whether its process has started, and listens."""
        self.stopping = False
        """Whether a graceful shutdown is in progress."""
        self.calls: dict[OpenCall, None] = {}
        """The open calls of clients that bypass HTTP/2."""
        self._unbilled_s = 0.0

    @property
    def serves(self) -> bool:
        return self.up and self.server.serving

    @property
    def paused(self) -> bool:
        """Whether the process is stopped, or busy."""
        return self.process.paused_until > self.loop.now

    def enter[T](self, work: Callable[[], T]) -> T:
        return self.aio.enter(work)

    def handle(self, size: int) -> None:
        """Keep the process busy for as long as it takes to apply or to answer `size` bytes."""
        if self.around.handled_bytes_per_s == math.inf:
            return
        self._unbilled_s += size / self.around.handled_bytes_per_s
        if self._unbilled_s >= MIN_PAUSE_S:
            process = self.process
            process.paused_until = max(process.paused_until, self.loop.now) + self._unbilled_s
            self._unbilled_s = 0.0
