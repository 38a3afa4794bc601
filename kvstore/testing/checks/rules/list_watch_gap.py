"""A process read a range, but did not start its watch right after the read's revision. It watched
from "now", or from a later revision. The process would miss any change in between, so the check
warns even if no change happened in this run. The check ignores a watch that lasts less than 3 s,
counting the watches that resume it after it breaks. It also ignores a watch if the process rereads
the range while watching.

Start the watch at the header revision of the read's response, plus one.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kvstore.api.operations import Action, Span
from kvstore.cluster.recording.calls import Call, Watch
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.run import Read, RecordedCopy, Run, when
from kvstore.text.words import keys_words, quoted

LEVEL: Final = Level.WARNING
_RELATED_NS: Final = 2 * NS_PER_S
_LASTING_NS: Final = 3 * NS_PER_S


def find(run: Run) -> Iterator[Finding]:
    for copy in run.copies:
        if copy.watches:
            yield from _in_copy(run, copy)


def _in_copy(run: Run, copy: RecordedCopy) -> Iterator[Finding]:
    lists: dict[Span, list[Read]] = {watch.span: [] for watch, _ in copy.watches}
    for read in copy.reads:
        if read.action is Action.GET and read.span in lists:
            lists[read.span].append(read)
    for reads in lists.values():
        reads.sort(key=lambda read: read.call.end)
    watched_until: dict[Span, int] = defaultdict(int)
    for watch, stream in copy.watches:
        if not watch.first or watch.initial:
            continue
        reads = lists[watch.span]
        earlier_end = watched_until[watch.span]
        watched_until[watch.span] = max(earlier_end, watch.end)
        index = bisect_right(reads, watch.start, key=lambda read: read.call.end)
        if not index:
            continue
        read = reads[index - 1]
        again = reads[index : index + 1]
        related = max(earlier_end, watch.start - _RELATED_NS) < read.call.end
        continues = 0 < watch.start_revision <= read.revision + 1
        if continues or not related:
            continue
        end = _end_with_resumptions(copy, watch)
        rereads = bool(again) and again[0].call.end < end
        if end - watch.start >= _LASTING_NS and not rereads:
            yield _finding(run, copy, read, watch, stream)


def _end_with_resumptions(copy: RecordedCopy, watch: Watch) -> int:
    """Return when a watch ended. If it broke early, follow the watches that resumed it.

    Otherwise a fault that comes right after each read would hide the bug.
    """
    last = watch
    for later, _ in copy.watches:
        if not last.broken or last.end - watch.start >= _LASTING_NS:
            break
        follows = last.end <= later.start < last.end + _RELATED_NS
        if follows and later.span == watch.span and later.start_revision:
            last = later
    return last.end


def _finding(run: Run, copy: RecordedCopy, read: Read, watch: Watch, stream: Call) -> Finding:
    lost = next(run.events(watch, read.revision, watch.first), None)
    start = f"revision {watch.start_revision}" if watch.start_revision else '"now"'
    fault = run.causes.of_call(read.call, read.call.end) if lost else None
    between = "No event fell between them this time"
    if lost is not None:
        between = f"It lost {quoted(lost.key)} at revision {lost.revision}"
    return Finding(
        level=LEVEL,
        who=copy.process.name,
        time=read.call.end,
        certain_at=watch.start + _LASTING_NS,
        text=f"The watch of {copy.who} on {keys_words(*watch.span)} began at {start}"
        f" {when(watch.start, fault)}, but it had read there at revision {read.revision}."
        f" {between}.",
        calls=[read.call, stream],
        keys=[lost.key] if lost else [],
        fault=fault,
        is_good_example=lost is not None,
    )
