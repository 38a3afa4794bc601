"""Finds when a process first used a range of keys, from a given time or revision on."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from itertools import accumulate
from typing import Final, NamedTuple

from kvstore.api.operations import Span

NEVER: Final = 1 << 62


class Use(NamedTuple):
    """A read or watch that began at `start`, and is current up to `through` (time or revision)."""

    span: Span
    through: int
    start: int


class Uses:
    """An index of reads and watches by their range."""

    def __init__(self, uses: Iterable[Use]) -> None:
        self._of_span: dict[Span, list[Use]] = defaultdict(list)
        for use in uses:
            self._of_span[use.span].append(use)
        self._single = sorted(span for span in self._of_span if not span.end)
        self._wide = {span: _Starts(own) for span, own in self._of_span.items() if span.end}
        self._overlapping: dict[Span, list[_Starts]] = {}

    def first(self, span: Span, through: int) -> int:
        """Return the earliest start of a use that overlaps `span` and reaches `through`."""
        if not span.end and span not in self._of_span and not self._wide:
            return NEVER  # checks ask about many keys that were never used
        if span not in self._overlapping:
            low, high = (bisect_left(self._single, Span(key)) for key in (span.key, span.limit))
            inside = _Starts(use for key in self._single[low:high] for use in self._of_span[key])
            wide = (starts for other, starts in self._wide.items() if other.overlaps(span))
            self._overlapping[span] = [inside, *wide]
        return min(starts.first(through) for starts in self._overlapping[span])


class _Starts:
    def __init__(self, uses: Iterable[Use]) -> None:
        ordered = sorted((use.through, use.start) for use in uses)
        self._throughs = [through for through, _ in ordered]
        backwards = accumulate((start for _, start in reversed(ordered)), min, initial=NEVER)
        self._earliest = list(backwards)[::-1]

    def first(self, through: int) -> int:
        return self._earliest[bisect_left(self._throughs, through)]


class Times:
    def __init__(self, times: Iterable[int]) -> None:
        self._times = [*sorted(times), NEVER]

    def after(self, time: int) -> int:
        """Return the earliest time at or after `time`, or NEVER."""
        return self._times[bisect_left(self._times, min(time, NEVER))]
