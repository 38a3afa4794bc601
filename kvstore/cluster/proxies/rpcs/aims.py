"""The breakpoints at which chaos and the simulation pause or kill a program."""

import itertools
from collections.abc import Callable
from typing import Final

from kvstore.cluster.proxies.rpcs.activity import Breakpoint, Write

MAX_LEASE_S: Final = 15
"""The longest lease TTL for which a fault waits until the lease expires."""


def before_a_write(on_hit: Callable[[Write], bool], *, skip: int = 0) -> Breakpoint:
    """Return a breakpoint for a write by the holder of a leased key, after `skip` such writes."""
    return Breakpoint("pause-holder", _skipping(skip, lambda w: w.leased and w.shape), on_hit)


def between_writes(on_hit: Callable[[Write], bool], *, skip: int = 0) -> Breakpoint:
    """Return a breakpoint for the second of two writes, after `skip` such pairs."""
    return Breakpoint(
        "kill-copy", _skipping(skip, lambda w: w.previous and (w.previous, w.shape)), on_hit
    )


def _skipping(skip: int, location: Callable[[Write], object]) -> Callable[[Write], object]:
    counter = itertools.count()
    return lambda write: found if (found := location(write)) and next(counter) >= skip else None
