"""A process started watching keys for changes, but its read of their current values failed. The
process kept the watch, but did not retry the read in time. So its value for each key is stale or
missing until that key changes. A Txn that also writes does not count as a read here.

The fault `fail-reload` exposes this mistake, if the client gives up on the read within 2 s. Chaos
injects that fault by default. In a simulation, you must name it in `faults=`.

Retry the read until it succeeds, and watch from the read's revision plus one.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kvstore.cluster.recording.calls import Action, Call, Span, Watch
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
    values = [read for read in copy.reads if read.action is not Action.COUNT]
    reads = Uses(Use(read.span, read.call.start, read.call.start) for read in values)
    by_revision = Uses(read.use for read in values)
    of_range: dict[Span, list[Use]] = defaultdict(list)
    for watch, _ in copy.watches:
        of_range[watch.span].append(Use(watch.span, watch.end, watch.start))
    watches = {span: Uses(of_range[span]) for span in failed}
    for watch, stream, since in _fresh_watches(copy):
        calls = failed.get(watch.span, [])
        # A read belongs to a watch if it comes just before or just after it.
        index = bisect_left(calls, max(since, watch.start - REACTION_NS), key=_end)
        if index == len(calls) or calls[index].start > watch.start + REACTION_NS:
            continue
        read = calls[index]
        due = run.due(copy, calls[index].end)
        has_values = reads.first(watch.span, max(since, watch.start - REACTION_NS)) <= due
        # However old a read is, a watch that goes on from its revision brings it up to date.
        continues = watch.start_revision and by_revision.first(watch.span, watch.first - 1) <= due
        # The first event of a single key makes the read needless.
        got_event = not watch.span.end and watch.last >= watch.first
        still_watches = watches[watch.span].first(watch.span, min(due, copy.end)) <= due
        if still_watches and not (has_values or continues or got_event):
            yield _finding(run, copy, read, watch, stream)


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
