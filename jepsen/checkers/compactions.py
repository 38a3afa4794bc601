"""Records when compactions were requested, since they can excuse missing watch events.

A request counts from the moment at which it was sent, since it may apply at any later time.
"""

import re
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from jepsen.history import Op, Outcome, Record
from kvstore.cluster.recording.records import Fault

FOREVER: Final = 1 << 62


class Compaction(NamedTuple):
    revision: int
    time: int = 0
    exact: bool = True
    """If False, this stands for any number of compactions up to the revision."""


class Compactions:
    """An index of compaction requests, which tells what may be compacted at a given time."""

    def __init__(self, requests: Iterable[Compaction]) -> None:
        ordered = sorted(requests, key=lambda request: request.time)
        self._times = [request.time for request in ordered]
        self._highest = [0, *accumulate((r.revision for r in ordered), max)]
        self._inexact = [0, *accumulate((0 if r.exact else r.revision for r in ordered), max)]
        self._first = {r.revision: r.time for r in reversed(ordered)}

    def highest(self, time: int) -> int:
        """Return the highest revision that may have been compacted at a time, or 0."""
        return self._highest[bisect_right(self._times, time)]

    def requested(self, revision: int, time: int) -> bool:
        """Return whether a compaction at exactly this revision was requested by `time`."""
        return self._first.get(revision, FOREVER) <= time

    def possible(self, revision: int, time: int) -> bool:
        """Return whether a compaction at this revision may have been requested by `time`."""
        inexact = self._inexact[bisect_right(self._times, time)]
        return 0 < revision <= inexact or self.requested(revision, time)


def compactions(records: Sequence[Record]) -> list[Compaction]:
    """Return the compactions that faults and ``compact`` operations have requested."""
    ops = [record for record in records if isinstance(record, Op)]
    requests = (op for op in ops if op.f == "compact" and op.outcome is not Outcome.FAIL)
    found = [Compaction(op.value, op.start) for op in requests]
    faults = (r for r in records if isinstance(r, Fault) and "compact" in r.name + r.detail)
    return found + [_fault_compaction(fault, ops) for fault in faults]


def _fault_compaction(fault: Fault, ops: Iterable[Op]) -> Compaction:
    """Return an upper bound for a fault's compactions, from its description if that has one."""
    revisions = [int(at) for at in re.findall(r"\bat (\d+)", fault.detail)]
    if revisions:
        # The simulator sums up its compactions after the run, in one fault without targets.
        return Compaction(max(revisions), fault.start if fault.targets else 0, exact=False)
    # The first response after the fault's end bounds the revision that it compacted.
    later = (op.revision for op in ops if op.revision and op.start > fault.end > fault.start)
    return Compaction(next(later, FOREVER), fault.start, exact=False)
