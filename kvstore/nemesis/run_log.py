"""Collects the records of a run, and timestamps them with a single clock."""

import time
from collections.abc import Callable

from kvstore.cluster.recording.records import Fault, Sample


class RunLog[Other]:
    """The faults and samples of a running test, and its `Other` records."""

    def __init__(self, clock: Callable[[], int] = time.monotonic_ns) -> None:
        """`clock` returns the time in nanoseconds."""
        self.records: list[Fault | Sample | Other] = []
        self._clock = clock
        self._began = clock()

    def now(self) -> int:
        """Return the nanoseconds since the run began."""
        return self._clock() - self._began

    def fault(self, name: str, targets: list[str], detail: str = "") -> Fault:
        """Record the beginning of a fault. The caller sets ``end`` and ``effect``."""
        now = self.now()
        fault = Fault(name, targets, now, now, detail)
        self.records.append(fault)
        return fault
