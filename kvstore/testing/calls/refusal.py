"""Refuses each step of a program's recovery for a while.

One period for all calls would fail only the first step, since the program takes the second after
that period. So each *step*, which is a kind of request on a shape of key, has its own.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Final

from kvstore.testing.calls import reads
from kvstore.testing.calls.rules import WRITES, Range, Rule
from kvstore.testing.launch.processes import never
from kvstore.testing.recording.key_history import key_shape

REFUSAL_S: Final = 2.0
"""Time from the first try of a step. Most programs that give up have done so by then."""
MAX_STEPS: Final = 8
"""Of each caller. One whose keys all differ would otherwise get no call through."""
NEXT_STEP_S: Final = 0.5
"""Time in which a program goes on after a step has worked."""
RECOVERING: Final = WRITES | {reads.READ, "Authenticate", "LeaseTimeToLive"}
"""Renewals are not among them, because they tell a program of its loss."""

_Step = tuple[str, bytes]


class Refusal(Rule):
    """See the module docstring. Except for its properties, it belongs to the proxy's event loop.

    Attributes:
        has_begun: tells whether the incident has happened. Until then, it refuses nothing.
        tried: the methods that callers have tried since then, whether or not it refuses them.
    """

    def __init__(self, methods: frozenset[str], error: str) -> None:
        super().__init__("fail", methods, b"", None, 1.0, 0, error=error)
        self.has_begun: Callable[[], object] = never
        self.tried: set[str] = set()
        self._first_tries: dict[str, dict[_Step, float]] = defaultdict(dict)
        self._unrepeated: set[tuple[str, _Step]] = set()
        self._last_progress = 0.0

    @property
    def is_overcome(self) -> bool:
        """Whether each refused step has worked since, and no further one has followed."""
        return not self._unrepeated and time.monotonic() > self._last_progress + NEXT_STEP_S

    def selects(self, caller: str, names: Sequence[str], ranges: Collection[Range]) -> bool:
        if not self.has_begun():
            return False
        now, first_tries = time.monotonic(), self._first_tries[caller]
        if names[0] not in self.tried:
            self._last_progress = now
            self.tried.add(names[0])
        if self._methods.isdisjoint(names):
            return False
        # A stream fails with all its watches, so they are one step.
        key = next((key for key, _ in ranges if "Watch" not in names), b"")
        step = (names[-1], key_shape(key))
        if step not in first_tries and len(first_tries) >= MAX_STEPS:
            return False
        if now < first_tries.setdefault(step, now) + REFUSAL_S:
            self._unrepeated.add((caller, step))
            self.hits += 1
            return True
        if (caller, step) in self._unrepeated:
            self._last_progress = now
            self._unrepeated.remove((caller, step))
        return False
