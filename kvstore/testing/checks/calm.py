"""How long a run goes on after healing, for the checks that say "never"."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from kvstore.testing.checks.verdict import Verdict
from kvstore.testing.recording.records import NS_PER_S

MAX_CALM_S: Final = 25.0
"""Longest time after healing that a run waits for an incident to be mended or to become certain."""
_SETTLE_S: Final = 0.1
"""Time for the effects of the last fault to show."""
_LOOK_S: Final = 2.5
_MARGIN_S: Final = 0.01


def waits(
    since_healing_s: Callable[[], float],
    judge: Callable[[], Verdict],
    least_s: float,
    most_s: float = MAX_CALM_S,
) -> Iterator[float]:
    """Yield times to wait: until `least_s` after healing, and then while an incident is open."""
    if (left_s := max(least_s, _SETTLE_S) - since_healing_s()) > 0:
        yield left_s + _MARGIN_S
    while (wait_ns := judge().wait_ns) and since_healing_s() < most_s:
        yield min(wait_ns / NS_PER_S + _MARGIN_S, _LOOK_S)
