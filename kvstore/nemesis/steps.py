"""The steps of a run: how a replay names them, and how a failure is shrunk to the fewest."""

import re
from collections.abc import Callable, Hashable, Iterable
from typing import Final, NamedTuple

FAIL: Final = "fail"
LOSE_ANSWER: Final = "lose-answer"
AIMED: Final = (FAIL, LOSE_ANSWER)
"""The faults that can be aimed at a kind of call, in the order in which they meet one call."""
MAX_STEP: Final = 1_000_000
_STEP: Final = re.compile(r"([a-z][\w+-]*)@(?:call-([0-9a-f]{6})-)?([0-9]{1,7})")


class Step(NamedTuple):
    """One fault. The seed and its number decide its arguments.

    With `call`, the digest of a kind of call, the fault is aimed at that kind's `number`-th call.
    """

    number: int
    name: str
    call: str = ""

    def __str__(self) -> str:
        return f"{self.name} ({'' if self.call else 'step '}{self.place})"

    @property
    def place(self) -> str:
        return f"call-{self.call}-{self.number}" if self.call else str(self.number)


def spell(steps: Iterable[Step]) -> str:
    """Format steps for a replay command: "fail@call-3fa91c-1,kill@7" or "none"."""
    return ",".join(f"{step.name}@{step.place}" for step in sorted(steps)) or "none"


def parse(text: str) -> tuple[Step, ...]:
    """Parse what `spell` returns into steps, sorted by number. Raises ValueError."""
    steps: dict[Step | int, Step] = {}
    for word in () if text == "none" else text.split(","):
        if not (match := _STEP.fullmatch(word.strip())) or not 0 < int(match[3]) <= MAX_STEP:
            raise ValueError(
                f"expected steps such as fail@3,kill@7 (each FAULT@STEP) or none, not {word!r}"
            )
        step = Step(int(match[3]), match[1], match[2] or "")
        if step.call and step.name not in AIMED:
            raise ValueError(f"only {' and '.join(AIMED)} can be aimed at a call, not {word!r}")
        steps[step if step.call else step.number] = step
    return tuple(sorted(steps.values()))


def timed(steps: Iterable[Step]) -> dict[int, str]:
    """Return the names of the steps that are not aimed at a call, by their numbers."""
    return {step.number: step.name for step in steps if not step.call}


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
