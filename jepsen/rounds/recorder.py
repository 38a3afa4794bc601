"""Records the operations of clients."""

from collections.abc import Awaitable, Callable
from typing import Any

from jepsen.history import CallCount, CallError, Op, Outcome
from jepsen.rounds.client import Failed
from kvstore.nemesis.run_log import RunLog


class Recorder(RunLog[Op | CallCount | CallError]):
    """The history of a running test."""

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

    def ops(self) -> list[Op]:
        return [record for record in self.records if isinstance(record, Op)]


def blank(client: int, workload: str, f: str, key: str, value: Any, member: str) -> Op:
    """Return an operation that has not run yet."""
    return Op(client, workload, f, key, value, 0, 0, Outcome.INFO, member=member)
