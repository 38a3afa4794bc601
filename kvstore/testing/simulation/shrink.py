"""Leaves out steps of chaos while a test still fails in the same way."""

from collections.abc import Callable, Iterator, Sequence
from itertools import combinations, islice
from typing import Final

from kvstore.nemesis import steps
from kvstore.nemesis.steps import Step
from kvstore.testing.simulation.trial import Outcome, Plan

MAX_RUNS: Final = 60
FEW_STEPS: Final = 2
"""While more steps than this remain, shrinking also varies the timing. Removing a fault shifts all
later timing, so a failure can vanish even though it does not need that fault."""


def shrink(failed: Outcome, run: Callable[[Plan], Outcome]) -> Outcome:
    """Return the failure with the fewest steps that was found."""

    def attempt(plan: Plan) -> Outcome | None:
        return outcome if (outcome := run(plan)).failure == failed.failure else None

    return steps.shrink(failed, _smaller, attempt, MAX_RUNS)


def _smaller(failed: Outcome) -> Iterator[Plan]:
    begun = failed.steps[::-1]  # latest first: the likeliest causes
    seed = failed.plan.seed
    for subset in _subsets(begun):
        yield Plan(seed, frozenset(subset), failed.plan.variant)
    for variant in range(1, MAX_RUNS) if len(begun) > FEW_STEPS else ():
        for subset in islice(_subsets(begun), len(begun)):
            yield Plan(seed, frozenset(subset), variant)


def _subsets(begun: Sequence[Step]) -> Iterator[Sequence[Step]]:
    """Yield candidates: single steps, all but one chunk (halving its size), then pairs."""
    if len(begun) > 1:
        yield from combinations(begun[:12], 1)
    size = len(begun)
    while size:
        for start in reversed(range(0, len(begun), size)):
            yield [*begun[:start], *begun[start + size :]]
        size //= 2
    if len(begun) > FEW_STEPS:
        yield from combinations(begun, FEW_STEPS)
