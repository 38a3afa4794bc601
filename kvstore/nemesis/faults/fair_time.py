"""Measure how long a cluster has had the chance to do something, which a busy machine shortens."""

import statistics
import threading
import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, Self

from kvstore.cluster.cluster import Cluster
from kvstore.system import process_table

SAMPLE_S: Final = 0.5
BUSY_WEIGHT: Final = 0.1
"""The share of a busy member's time that counts. Not 0: the member may spin for ever."""

is_overlapped: ContextVar[Callable[[], bool]] = ContextVar("is_overlapped", default=lambda: False)
"""Returns whether a fault other than the caller's is in force. The nemesis sets it for each."""


class FairTime:
    """A stopwatch that slows down while members are busy, and stops during another fault.

    A member is busy while it computes or waits for a processor or its disk, as in
    `Cluster.wait_ready`.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.seconds = 0.0
        self._cluster = cluster
        self._is_overlapped = is_overlapped.get()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._count, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()

    def _count(self) -> None:
        sampled_at = time.monotonic()
        while not self._stopped.wait(SAMPLE_S):
            now = time.monotonic()
            if not self._is_overlapped():
                self.seconds += self._weight() * (now - sampled_at)
            sampled_at = now

    def _weight(self) -> float:
        processes = [each.process for each in self._cluster.members if each.running]
        weights = [
            BUSY_WEIGHT if process_table.is_busy(each.pid) else 1.0 for each in processes if each
        ]
        return statistics.fmean(weights or [1.0])
