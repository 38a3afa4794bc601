"""The steps of a run: how a replay names them, and how a failure is shrunk to the fewest."""

import re
from collections.abc import Callable, Hashable, Iterable
from typing import Final, NamedTuple

MAX_STEP: Final = 1_000_000
_STEP: Final = re.compile(r"([a-z][\w+-]*)@([0-9]{1,7})")


class Step(NamedTuple):
    """One fault. The seed and its number decide its arguments."""

    number: int
    name: str

    def __str__(self) -> str:
        return f"{self.name} (step {self.number})"


def spell(steps: Iterable[Step]) -> str:
    """Format steps for a replay command: "fail@3,kill@7" or "none"."""
    return ",".join(f"{name}@{n}" for n, name in sorted(steps)) or "none"


def parse(text: str) -> tuple[Step, ...]:
    """Parse "fail@3,kill@7" or "none" into steps, sorted by number. Raises ValueError."""
    steps = {}
    for word in () if text == "none" else text.split(","):
        if not (match := _STEP.fullmatch(word.strip())) or not 0 < int(match[2]) <= MAX_STEP:
            raise ValueError(
                f"expected steps such as fail@3,kill@7 (each FAULT@STEP) or none, not {word!r}"
            )
        steps[int(match[2])] = match[1]
    return tuple(Step(*each) for each in sorted(steps.items()))


def shrink[Failed, Candidate: Hashable](
    failed: Failed,
    smaller: Callable[[Failed], Iterable[Candidate]],
    attempt: Callable[[Candidate], Failed | None],
    max_runs: int,
) -> Failed:
    """Return the smallest failure that was found.

    Args:
        smaller: yields the candidates for a failure, likely ones first.
        attempt: runs a candidate, and returns its failure if it fails in the same way.
    """
    tried: set[Candidate] = set()
    while len(tried) < max_runs:
        candidate = next((each for each in smaller(failed) if each not in tried), None)
        if candidate is None:
            break
        tried.add(candidate)
        if (failure := attempt(candidate)) is not None:
            failed = failure
    return failed
