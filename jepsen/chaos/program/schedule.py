"""The faults of a run, as a function of its seed alone.

Each step has its own random numbers, so it stays the same when `--steps` leaves others out.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from jepsen.chaos.faults import ALL_FAULTS
from jepsen.chaos.faults.copies import Aimed

AIMED_EVERY: Final = 3
"""Other faults between two aimed ones of a kind."""
EARLY: Final = 0.25
"""Share of the faults on members and links that come among those on calls, watches and leases."""


@dataclass(frozen=True, slots=True)
class Step:
    """One fault, after a pause. `seed` chooses its targets and arguments."""

    number: int
    name: str
    pause_s: float
    seconds: float
    seed: str

    def __str__(self) -> str:
        return f"{self.name} (step {self.number})"


def steps(seed: int, names: Sequence[str], fault_s: float, pause_s: float) -> Iterator[Step]:
    """Yield steps without end, numbered from 1.

    Every kind comes once before any is repeated. Only the aimed ones come more often, since each
    tries one place in the program. Those that hit calls, watches and leases tend to come early:
    the others often leave a program untouched.
    """
    random, numbers = Random(seed), itertools.count(1)
    aimed = [name for name in names if issubclass(ALL_FAULTS[name], Aimed)]
    others = [name for name in names if name not in aimed]
    while names:
        order = sorted(others, key=lambda n: random.uniform(0, EARLY if ALL_FAULTS[n].needs else 1))
        for start in range(0, len(order) or 1, AIMED_EVERY):
            for name in (
                *order[start : start + 1],
                *aimed,
                *order[start + 1 : start + AIMED_EVERY],
            ):
                number, length = next(numbers), ALL_FAULTS[name].length
                pause, seconds = (random.uniform(0.75, 1.25) * mean for mean in (pause_s, fault_s))
                yield Step(number, name, pause, seconds * length, f"{seed}/{number}")
