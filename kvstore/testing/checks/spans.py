"""Finds the highest number, such as the last time, among the ranges that overlap a given one."""

from __future__ import annotations

import heapq
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final

from kvstore.testing.recording.calls import Span

NONE: Final = -1
_BLOCK: Final = 512


class Highest:
    """A fixed set of ranges, each with a number."""

    def __init__(self, numbered: Iterable[tuple[Span, int]]) -> None:
        best: dict[Span, int] = {}
        for span, number in numbered:
            if number > best.get(span, NONE):
                best[span] = number
        spans = sorted(best)
        self._starts, self._numbers = [s.key for s in spans], [best[s] for s in spans]
        self._blocks = [max(self._numbers[n : n + _BLOCK]) for n in range(0, len(spans), _BLOCK)]
        wide = [span for span in spans if span.end]
        self._borders = sorted({key for span in wide for key in (span.key, span.limit)})
        self._covering: list[int] = []
        """The highest number of the ranges that cover the keys from each border to the next."""
        begun: list[tuple[int, bytes]] = []
        for border in self._borders:
            while wide and wide[0].key <= border:
                span = heapq.heappop(wide)
                heapq.heappush(begun, (-best[span], span.limit))
            while begun and begun[0][1] <= border:
                heapq.heappop(begun)
            self._covering.append(-begun[0][0] if begun else NONE)

    def overlapping(self, span: Span) -> int:
        """Return the highest number, or NONE. A range overlaps if it covers or begins in `span`."""
        passed = bisect_right(self._borders, span.key)
        low, high = (bisect_left(self._starts, key) for key in (span.key, span.limit))
        first, last = -(-low // _BLOCK), high // _BLOCK
        if first < last:
            inside = self._numbers[low : first * _BLOCK] + self._blocks[first:last]
            inside += self._numbers[last * _BLOCK : high]
        else:
            inside = self._numbers[low:high]
        return max([self._covering[passed - 1] if passed else NONE, *inside])
