"""Leaves out steps of chaos while a test still fails in the same way."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import combinations, islice
from typing import Final

from kvstore.testing.simulation.trial import Outcome, Plan

MAX_RUNS: Final = 60
FEW: Final = 2
"""With more steps than this left, other delays are tried too: without one fault, all timing after
it is different, so a failure can vanish although it does not need that fault."""


def shrink(failed: Outcome, run: Callable[[Plan], Outcome]) -> Outcome:
    """Return the failure with the fewest steps that was found."""
    tried: set[Plan] = set()
    while len(tried) < MAX_RUNS:
        plan = next((each for each in _smaller(failed) if each not in tried), None)
        if plan is None:
            break
        tried.add(plan)
        if (outcome := run(plan)).failure == failed.failure:
            failed = outcome
    return failed


def _smaller(failed: Outcome) -> Iterator[Plan]:
    steps, seed = failed.steps[::-1], failed.plan.seed  # the last ones are the likeliest causes
    for subset in _subsets(steps):
        yield Plan(seed, frozenset(subset), failed.plan.variant)
    for variant in range(1, MAX_RUNS) if len(steps) > FEW else ():
        for subset in islice(_subsets(steps), len(steps)):
            yield Plan(seed, frozenset(subset), variant)


def _subsets(steps: Sequence[int]) -> Iterator[Sequence[int]]:
    """Yield single steps, no step, all but some neighbours, and then pairs."""
    if len(steps) > 1:
        yield from combinations(steps[:12], 1)
    size = len(steps)
    while size:
        for start in reversed(range(0, len(steps), size)):
            yield [*steps[:start], *steps[start + size :]]
        size //= 2
    if len(steps) > FEW:
        yield from combinations(steps, FEW)
