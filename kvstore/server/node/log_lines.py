"""A limit for log lines that clients can cause.

An overloaded member has thousands of slow requests a second. A line for each costs more than the
requests, so it would fall further behind.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

LINES: Final = 100
"""Lines that may come at once."""
LINES_PER_S: Final = 10.0
"""How fast that number grows back."""


class LogLines:
    """Counts lines, and those that were left out."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """`clock`: seconds of any steady clock."""
        self._clock = clock
        self._left = float(LINES)
        self._counted_at = clock()
        self._left_out = 0

    def due(self) -> bool:
        """Return whether to write a line now. If not, count it as left out."""
        if self._left < 1:
            now = self._clock()
            self._left = min(LINES, self._left + (now - self._counted_at) * LINES_PER_S)
            self._counted_at = now
            if self._left < 1:
                self._left_out += 1
                return False
        self._left -= 1
        return True

    def left_out(self) -> dict[str, int]:
        """Return a field for the next line that tells of those before, or nothing."""
        count, self._left_out = self._left_out, 0
        return {"similar-lines-left-out": count} if count else {}
