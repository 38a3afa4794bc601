"""Looks for the fewest faults under which a program still fails.

Real processes do not repeat exactly, so one passing run does not prove that a fault is needed. The
result is therefore run again several times, and those runs alone give its failure rate.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from kvstore.nemesis import steps

MAX_RUNS: Final = 20
CONFIRMATIONS: Final = 5


def shrink[T](
    faults: Sequence[T], fails: Callable[[Sequence[T]], bool], suspects: Sequence[T] = ()
) -> tuple[Sequence[T], int]:
    """Return the fewest faults that failed, and how many of the confirming runs failed too.

    Each of the `suspects`, the faults that a finding blames, is first tried alone.
    """
    smaller = partial(_smaller, suspects)
    fewest = steps.shrink(
        tuple(faults), smaller, lambda some: some if fails(some) else None, MAX_RUNS
    )
    return fewest, sum(fails(fewest) for _ in range(CONFIRMATIONS))


def _smaller[T](suspects: Sequence[T], faults: tuple[T, ...]) -> Iterator[tuple[T, ...]]:
    """Yield candidates, likely ones first: a run that passes takes the longest."""
    yield from ((suspect,) for suspect in suspects if len(faults) > 1 and suspect in faults)
    yield from (faults[-size:] for size in (1, 2) if size < len(faults))
    size = (len(faults) + 1) // 2
    while size:
        for start in range(0, len(faults), size):
            yield faults[:start] + faults[start + size :]
        size = (size + 1) // 2 if size > 1 else 0
