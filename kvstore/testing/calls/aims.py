"""The moments at which chaos and the simulation stop a program, and how long they wait there."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Final

from kvstore.testing.calls.activity import Breakpoint, Claim, Write
from kvstore.testing.report.words import quoted

AIM_S: Final = 2.0
"""Longest wait for a write to stop."""
HOLDER_AIM_S: Final = 8.0
"""The same for a program that has written under a claim. An abandoned claim can hold it up."""
EXPIRY_S: Final = 3.0
"""Longest time by which a lease outlives its TTL, as after an election."""
TAKEOVER_S: Final = 3.0
"""Longest wait for another copy to act, once the lease has ended."""
SETTLE_S: Final = 0.3
"""Time for that copy to finish its work, and then for the stopped write to be applied."""
MAX_LEASE_S: Final = 15
"""Faults do not last longer in order to outlast a lease."""

PAUSE_HOLDER: Final = "Freeze the holder of a lock or leased key at a write, until it is replaced."
KILL_COPY: Final = "Kill a copy between two writes, and start it again."
BETWEEN_WRITES: Final = "between two writes"


def lease_s(ttl_s: int) -> float:
    """Return how much of a lease's time a fault waits for."""
    return min(ttl_s, MAX_LEASE_S)


def holding(claim: Claim) -> str:
    """Describe the target of pause-holder."""
    return f"holding {quoted(claim.key)} with a lease of {claim.ttl_s} s"


def before_a_write(on_hit: Callable[[Write], bool], *, skip: int = 0) -> Breakpoint:
    """Return a breakpoint for a write that its caller makes under a claim, after `skip` such."""
    return Breakpoint("pause-holder", _after(skip, lambda w: w.claim and w.shape), on_hit)


def between_writes(on_hit: Callable[[Write], bool], *, skip: int = 0) -> Breakpoint:
    """Return a breakpoint for the second of two writes, after `skip` such pairs."""
    return Breakpoint(
        "kill-copy", _after(skip, lambda w: w.previous and (w.previous, w.shape)), on_hit
    )


def _after(skip: int, place: Callable[[Write], object]) -> Callable[[Write], object]:
    seen = itertools.count()
    return lambda write: found if (found := place(write)) and next(seen) >= skip else None
