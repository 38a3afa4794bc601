"""Decides when to checkpoint leases, that is, to replicate the remaining time of a long lease.

Without checkpoints, every lease gets its full TTL again when the leader changes, however little was
left. With them, a long lease is extended by at most the time since its last checkpoint. Only the
leader has a schedule. The trade-off: each lease has a single heap entry, and a revoked lease's
entry stays until it is due.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvstore.server.lease.lessor import Lease

CHECKPOINT_INTERVAL_S: Final = 300.0
"""A lease with more than this time left is checkpointed once per interval (LSE-24)."""

CHECKPOINT_BATCH: Final = 1000
"""Maximum number of leases in one log entry of checkpoints."""


class CheckpointSchedule:
    """Tracks when each lease is due for a checkpoint. Times are on the lessor's clock."""

    __slots__ = ("_handed_out", "_heap", "interval_s")

    def __init__(self, interval_s: float) -> None:
        """`interval_s` must be > 0. If it is infinite, no checkpoint is ever due."""
        self.interval_s = interval_s
        self._heap: list[tuple[float, int]] = []
        self._handed_out = 0

    def add(self, lease_id: int, lease: Lease, now: float) -> None:
        """Schedule a lease if it has enough time left and is not scheduled yet."""
        if lease.checkpoint_due == math.inf and lease.rest_s > self.interval_s:
            lease.checkpoint_due = now + self.interval_s
            heapq.heappush(self._heap, (lease.checkpoint_due, lease_id))

    def take(
        self, leases: Mapping[int, Lease], now: float, limit: int = CHECKPOINT_BATCH
    ) -> list[tuple[int, int]]:
        """Return up to `limit` due leases with their remaining whole seconds, rounded up."""
        batch: list[tuple[int, int]] = []
        while self._heap and self._heap[0][0] <= now and len(batch) < limit:
            due_at, lease_id = heapq.heappop(self._heap)
            lease = leases.get(lease_id)
            if lease is None or lease.checkpoint_due != due_at:
                continue  # revoked since, perhaps granted again
            lease.checkpoint_due = math.inf
            remaining_s = math.ceil(lease.expiry - now)
            if remaining_s >= lease.ttl_s:
                self.add(lease_id, lease, now)  # just renewed: nothing to checkpoint
            elif remaining_s > 0:
                self._handed_out += 1
                lease.handed_out = self._handed_out
                batch.append((lease_id, remaining_s))
        return batch

    def clear(self, leases: Mapping[int, Lease]) -> None:
        """Clear the schedule. In the new term, earlier checkpoints are either applied or void."""
        self._heap = []
        for lease in leases.values():
            lease.checkpoint_due = math.inf
            lease.handed_out = lease.settled = 0
