"""The interface of a workload: its clients' steps, its final reads and its checkers."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from random import Random
from typing import ClassVar

from jepsen.history import Op
from jepsen.rounds.client import Connection
from jepsen.rounds.recorder import Recorder
from jepsen.verdict import Verdict


class Workload(ABC):
    """One workload of a run.

    Each client calls ``step`` repeatedly, with a connection to some member. A step records its
    operations, and does not raise for a wrong response. Per-client state is keyed by client number.
    """

    name: ClassVar[str]
    min_ops: ClassVar[int] = 100
    """A run in which fewer operations succeeded proves too little."""

    def __init__(self, recorder: Recorder, random: Random) -> None:
        self.recorder = recorder
        self.random = random
        self.is_kvstore = True
        """Whether the rules of `checkers.excuses` apply. It must never change a request."""
        self.may_compact = True
        """False while the run needs old revisions, such as to compare the members' hashes."""
        self._may_change_users: Callable[[], bool] = lambda: True
        """Returns False while the run needs its tokens, which each such change can outdate."""
        self._tasks: list[asyncio.Task[None]] = []
        """Background tasks that run beside the clients' steps."""

    async def begin(self, connections: Sequence[Connection]) -> None:  # noqa: B027
        """Prepare, before faults begin. The default does nothing."""

    @abstractmethod
    async def step(self, client: int, connection: Connection) -> None:
        """Run and record one client's next operation."""

    async def end(self, connections: Sequence[Connection]) -> None:  # noqa: B027
        """Read the final state, after all faults are healed. The default does nothing."""

    async def stop(self) -> None:
        """Cancel the background tasks, which record their progress as they end."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    @abstractmethod
    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        """Check this workload's operations in the run's history."""
