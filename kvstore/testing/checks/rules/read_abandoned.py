"""A process started watching keys for changes, but its read of their current values failed. The
process kept the watch, but did not retry the read in time. So its value for each key is stale or
missing until that key changes. A Txn that also writes does not count as a read here.

The fault `fail-reload` exposes this mistake, if the client gives up on the read within 2 s. Chaos
injects that fault by default. In a simulation, you must name it in `faults=`.

Retry the read until it succeeds, and watch from the read's revision plus one.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from kvstore.api.operations import Action, Span
from kvstore.cluster.recording.calls import Call, Watch
from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.run import RecordedCopy, Run, when
from kvstore.testing.checks.spans import Use, Uses
from kvstore.text.words import duration, keys_words

LEVEL: Final = Level.ERROR
_WHOLE_HISTORY: Final = 1
"""A watch from this revision delivers every value."""


def find(run: Run) -> Iterator[Finding]:
    for copy in run.copies:
        if failed := _failed_reads(copy):
            yield from _in_copy(run, copy, failed)


def _failed_reads(copy: RecordedCopy) -> dict[Span, list[Call]]:
    """Return the failed reads of each watched range, ordered by their end."""
    watched = {watch.span for watch, _ in copy.watches}
    failed = defaultdict(list)
    for call in sorted((call for call in copy.calls if call.failed), key=_end):
        for each in call.operations() if call.only_reads else ():
            if each.action is Action.GET and each.span in watched:
                failed[each.span].append(call)
    return failed


def _in_copy(run: Run, copy: RecordedCopy, failed: dict[Span, list[Call]]) -> Iterator[Finding]:
    knowledge = _Knowledge(copy, failed)
    for watch, stream, broke_at in _fresh_watches(copy):
        # A read belongs to a watch if it comes just before or just after it.
        earliest = max(broke_at, watch.start - REACTION_NS)
        latest = watch.start + REACTION_NS
        read = _first_overlapping(failed.get(watch.span, []), earliest, latest)
        if read is None:
            continue
        due = run.due(copy, read.end)
        if knowledge.still_watches(watch, due) and not knowledge.has_values(watch, earliest, due):
            yield _finding(run, copy, read, watch, stream)


def _first_overlapping(calls: list[Call], earliest: int, latest: int) -> Call | None:
    """Return the first call that ends at `earliest` or later, unless it starts after `latest`."""
    index = bisect_left(calls, earliest, key=_end)
    if index == len(calls) or calls[index].start > latest:
        return None
    return calls[index]


class _Knowledge:
    """The successful reads of a process, and its watches on the given ranges."""

    def __init__(self, copy: RecordedCopy, spans: Iterable[Span]) -> None:
        self._copy = copy
        reads = [read for read in copy.reads if read.action is not Action.COUNT]
        self._by_time = Uses(Use(read.span, read.call.start, read.call.start) for read in reads)
        self._by_revision = Uses(read.use for read in reads)
        of_range: dict[Span, list[Use]] = defaultdict(list)
        for watch, _ in copy.watches:
            of_range[watch.span].append(Use(watch.span, watch.end, watch.start))
        self._watches = {span: Uses(of_range[span]) for span in spans}

    def still_watches(self, watch: Watch, due: int) -> bool:
        """Return whether the range has a watch at `due`, or until the process ends before that."""
        return self._watches[watch.span].first(watch.span, min(due, self._copy.end)) <= due

    def has_values(self, watch: Watch, earliest: int, due: int) -> bool:
        """Return whether the process has learnt the current values of the range by `due`."""
        if self._by_time.first(watch.span, earliest) <= due:
            return True
        # However old a read is, a watch that goes on from its revision brings it up to date.
        if watch.start_revision and self._by_revision.first(watch.span, watch.first - 1) <= due:
            return True
        # The first event of a single key makes the read needless.
        return not watch.span.end and watch.last >= watch.first


def _fresh_watches(copy: RecordedCopy) -> Iterator[tuple[Watch, Call, int]]:
    """Yield each watch that does not resume its predecessor, and when the predecessor broke."""
    last: dict[Span, Watch] = {}
    for watch, stream in copy.watches:
        if not watch.first:
            continue
        old = last.get(watch.span)
        last[watch.span] = watch
        resumes = old is not None and 0 < watch.start_revision <= old.last + 1
        if not resumes and not watch.initial and watch.start_revision != _WHOLE_HISTORY:
            yield watch, stream, old.end if old and old.broken else 0


def _end(call: Call) -> int:
    return call.end


def _finding(run: Run, copy: RecordedCopy, read: Call, watch: Watch, stream: Call) -> Finding:
    fault = run.causes.of_call(read, read.end)
    due = run.due(copy, read.end)
    return Finding(
        level=LEVEL,
        who=copy.process.name,
        time=read.end,
        certain_at=due,
        text=f"A read of {keys_words(*watch.span)} by {copy.who} failed {when(read.end, fault)},"
        f" and its new watch began only at revision {watch.first}. In the next"
        f" {duration(due - read.end)} it did not read there again.",
        calls=[read, stream],
        fault=fault,
    )
