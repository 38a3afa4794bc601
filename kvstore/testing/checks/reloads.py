"""Tells whether a process reloaded its state after it had lost a watch.

Such a process needs none of the lost events, although it reads none of their keys. It may watch
`version` and reload `data`, or drop a cache and read each key when it is next wanted. Either way,
it reads something again that it had read before, and would not have read otherwise.
"""

from bisect import bisect_left
from collections import defaultdict
from enum import Enum, auto
from itertools import pairwise
from typing import Final

from kvstore.api.operations import Action, Span
from kvstore.cluster.recording.calls import STREAMS, Watch
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.run import Read, RecordedCopy, Run
from kvstore.testing.checks.spans import Use, Uses

_TOLERANCE_NS: Final = NS_PER_S // 10
"""The tolerance within which two times count as equal."""


class Reload(Enum):
    """How strong the evidence is that a process has reloaded its state."""

    NONE = auto()
    PERHAPS = auto()
    SHOWN = auto()


class Reloads:
    """Indexes one process's reads, to detect reloads."""

    def __init__(self, run: Run, copy: RecordedCopy) -> None:
        self._run = run
        self._copy = copy
        self._reads = [r for r in copy.reads if r.action is Action.GET and not r.partial]
        self._starts: dict[Span, list[int]] = defaultdict(list)
        self._repeats: list[Read] = []
        for read in self._reads:
            if read.span in self._starts:
                self._repeats.append(read)
            self._starts[read.span].append(read.call.start)
        self._lists = Uses(Use(r.span, 0, r.call.start) for r in self._reads if r.span.end)
        self._gets = Uses(Use(r.span, 0, r.call.start) for r in self._reads if not r.span.end)

    def gave_revision(self, old: Watch, new: Watch) -> bool:
        """Return whether a call after a watch's loss may have supplied the new start revision.

        A read may return any revision, as a stored checkpoint. A write returns only its own.
        """
        return any(
            not call.revision or call.revision <= new.start_revision <= call.revision + 1
            for call in self._copy.calls_between(old.end, new.start)
            if call.answered and call.method not in STREAMS
        )

    def after(self, old: Watch, new: Watch, behind_since: int) -> Reload:
        """Look for a reload near a new watch. The old watch got no event after `behind_since`."""
        prompt_until = self._run.undisturbed(self._copy, new.start + REACTION_NS)
        firsts: dict[Span, int] = {}
        for read in _between(self._repeats, old.end, self._run.due(self._copy, new.start)):
            # A cache refills slowly, but a read of another range counts only if it is prompt.
            if read.call.start <= prompt_until or read.span.overlaps(old.span):
                firsts.setdefault(read.span, read.call.start)
        again = {span: time for span, time in firsts.items() if self._was_read(span, 0, old.end)}
        if not all(self._is_polled(span, behind_since, old.end) for span in again):
            return Reload.SHOWN
        # A poll of a key that never changes, such as a health check, is not a reload.
        useful = (
            abs(time - new.start) < _TOLERANCE_NS or self._changes(s) for s, time in again.items()
        )
        return Reload.PERHAPS if any(useful) or self._reads_on_demand(old) else Reload.NONE

    def _is_polled(self, span: Span, behind_since: int, lost: int) -> bool:
        """Return whether the process reads a range periodically, and not because of its watch."""
        starts = self._starts[span]
        first = bisect_left(starts, lost)
        pauses = [b - a for a, b in pairwise(starts[max(0, first - 2) : first + 1])]
        keeps_rhythm = len(pauses) > 1 and abs(pauses[1] - pauses[0]) < _TOLERANCE_NS
        return keeps_rhythm or self._was_read(span, behind_since, lost)

    def _changes(self, span: Span) -> bool:
        events = self._run.events(Watch(span, 0), 0)
        return any(change.time > self._starts[span][0] for change in events)

    def _reads_on_demand(self, watch: Watch) -> bool:
        """Return whether the process caches single keys. Dropping such a cache needs no call."""
        gets, lists = (uses.first(watch.span, 0) < watch.end for uses in (self._gets, self._lists))
        return bool(watch.span.end) and gets and not lists

    def _was_read(self, span: Span, start: int, end: int) -> bool:
        return bisect_left(self._starts[span], end) > bisect_left(self._starts[span], start)


def _between(reads: list[Read], start: int, end: int) -> list[Read]:
    low, high = (bisect_left(reads, time, key=lambda r: r.call.start) for time in (start, end + 1))
    return reads[low:high]
