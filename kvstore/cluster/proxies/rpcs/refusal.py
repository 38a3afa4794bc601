"""Refuses each step of a program's recovery for a while.

A single refusal period would fail only the first step, since the program reaches the second step
afterwards. So each *step*, meaning a method on a pattern of keys, gets its own period.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Final

from kvstore.cluster.processes.launch import never
from kvstore.cluster.proxies.rpcs import reads
from kvstore.cluster.proxies.rpcs.rules import WRITES, Range, Rule
from kvstore.system.clock import monotonic
from kvstore.text.key_shapes import key_shape

REFUSAL_S: Final = 2.0
"""How long a step is refused after its first attempt. Most programs that give up do so by then."""
MAX_STEPS: Final = 8
"""Refused steps per caller. Without a limit, a caller with unique keys would never succeed."""
NEXT_STEP_S: Final = 0.5
"""Time allowed for a program to begin its next step after a step has succeeded."""
RECOVERING: Final = WRITES | {reads.READ, "Authenticate", "LeaseTimeToLive"}
"""The methods to refuse. Keep-alives pass, because they tell a program that its lease is gone."""

_Step = tuple[str, bytes]


class Refusal(Rule):
    """The rule that refuses recovery steps. Other threads may only read its properties.

    Attributes:
        has_begun: tells whether the incident has happened. Until then, it refuses nothing.
        tried: the methods that callers have tried since then, whether or not it refuses them.
    """

    def __init__(self, methods: frozenset[str], error: str) -> None:
        super().__init__("fail", methods, b"", None, 1.0, 0, error=error)
        self.has_begun: Callable[[], object] = never
        self.tried: set[str] = set()
        self._first_tries: dict[str, dict[_Step, float]] = defaultdict(dict)
        self._awaiting_retry: set[tuple[str, _Step]] = set()
        self._last_progress = 0.0

    @property
    def is_overcome(self) -> bool:
        """Whether every refused step has been retried and let through, and no new one began."""
        return not self._awaiting_retry and monotonic() > self._last_progress + NEXT_STEP_S

    def selects(self, caller: str, names: Sequence[str], ranges: Collection[Range]) -> bool:
        if not self.has_begun():
            return False
        now = monotonic()
        first_tries = self._first_tries[caller]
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
            self._awaiting_retry.add((caller, step))
            self.hits += 1
            return True
        if (caller, step) in self._awaiting_retry:
            self._last_progress = now
            self._awaiting_retry.remove((caller, step))
        return False
