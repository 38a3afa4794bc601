"""Decides how long a run continues after healing, so that the last incidents can be judged."""

from collections.abc import Callable, Iterator
from typing import Final

from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.checks.verdict import FAULT_FREE_S, Verdict

_SETTLE_S: Final = 0.1
"""Time for the effects of the last fault to show."""
_POLL_S: Final = 2.5
_MARGIN_S: Final = 0.01
_SETBACKS_S: Final = 15.0
"""How long to wait beyond the patience, since each failed call or outage extends the deadline."""


def longest_wait_s(patience_s: float) -> float:
    """Return the longest time that a run waits for a process to recover from an incident."""
    return patience_s + _SETBACKS_S


def waits(
    since_healing_s: Callable[[], float],
    judge: Callable[[], Verdict],
    least_s: float,
    most_s: float,
) -> Iterator[float]:
    """Yield sleep times until `least_s` after healing, then while incidents are open.

    It stops early if a check finds an error.
    """
    while (left_s := max(least_s, _SETTLE_S) - since_healing_s()) > 0:
        yield min(left_s, FAULT_FREE_S) + _MARGIN_S
        if left_s > FAULT_FREE_S and judge().errors:
            return
    while (verdict := judge()).wait_ns and not verdict.errors and since_healing_s() < most_s:
        yield min(verdict.wait_ns / NS_PER_S + _MARGIN_S, _POLL_S)
