"""Collects the records of a run, and timestamps them with a single clock."""

import time
from collections.abc import Awaitable, Callable
from typing import Any

from jepsen.history import Op, Outcome, Record
from jepsen.rounds.client import Failed
from kvstore.cluster.recording.records import Fault


class Recorder:
    """The history of a running test."""

    def __init__(self, clock: Callable[[], int] = time.monotonic_ns) -> None:
        """`clock` returns the time in nanoseconds."""
        self.records: list[Record] = []
        self._clock = clock
        self._began = clock()

    def now(self) -> int:
        """Return the nanoseconds since the run began."""
        return self._clock() - self._began

    async def op(self, op: Op, work: Callable[[Op], Awaitable[None]]) -> Op:
        """Run and record an operation. `work` sets its result and revision, or raises `Failed`."""
        op.start = self.now()
        try:
            await work(op)
            op.outcome = Outcome.OK
        except Failed as failure:
            op.outcome = failure.outcome
            op.error = str(failure)
        finally:  # a cancelled operation stays INFO: it may still happen
            op.end = self.now()
            self.records.append(op)
        return op

    def fault(self, name: str, targets: list[str], detail: str = "") -> Fault:
        """Record the beginning of a fault. The caller sets ``end`` and ``effect``."""
        now = self.now()
        fault = Fault(name, targets, now, now, detail)
        self.records.append(fault)
        return fault

    def ops(self) -> list[Op]:
        return [record for record in self.records if isinstance(record, Op)]


def blank(client: int, workload: str, f: str, key: str, value: Any, member: str) -> Op:
    """Return an operation that has not run yet."""
    return Op(client, workload, f, key, value, 0, 0, Outcome.INFO, member=member)
