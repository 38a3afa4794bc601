"""The faults of a run, as a function of its seed alone.

Each step has its own random numbers, so it stays the same when `--steps` leaves others out.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random

from jepsen.chaos.faults import ALL_FAULTS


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
    """Yield steps without end, numbered from 1. Every kind comes once before any is repeated."""
    random, numbers = Random(seed), itertools.count(1)
    while names:
        for name in random.sample(names, len(names)):
            number, length = next(numbers), ALL_FAULTS[name].length
            pause, seconds = (random.uniform(0.75, 1.25) * mean for mean in (pause_s, fault_s))
            yield Step(number, name, pause, seconds * length, f"{seed}/{number}")
