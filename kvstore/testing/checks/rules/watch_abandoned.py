"""A watch was cut, compacted or cancelled by the server, and the process never watched or read
there again, except from a compacted revision. It is only a warning if no event followed. The check
is wrong about a program that no longer cares, except for a leader that has lost its Kubernetes
Lease. One unrelated read of the range hides the bug.

Treat the end of a watch as an error, and check that your library reports it. Watch again from the
last event's revision plus one. After a compaction, list the keys and watch from the list's revision
plus one. In Kubernetes, watch from the resourceVersion itself, and list again after 410.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import chain
from typing import Final

from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.run import NEVER, Life, Run, when
from kvstore.testing.checks.spans import Highest
from kvstore.testing.recording.calls import Action, Ending, Span, Watch
from kvstore.testing.recording.records import NS_PER_S
from kvstore.text.words import duration, keys_words, quoted

LEVEL: Final = Level.ERROR
_AT_ONCE_NS: Final = NS_PER_S // 2


def find(run: Run) -> Iterator[Finding]:
    for life in run.lives:
        if any(watch.broken for watch, _ in life.watches):
            yield from _in_life(run, life)


def _in_life(run: Run, life: Life) -> Iterator[Finding]:
    # Clients count the first key of a watched range to learn the revision.
    prefixes = {Span(watch.span.key) for watch, _ in life.watches if watch.span.end}
    reads = (r for r in life.reads() if r.action is not Action.COUNT or r.span not in prefixes)
    watching = ((watch.span, _last_use(watch)) for watch, _ in life.watches if not _too_old(watch))
    last_use = Highest(chain(watching, ((read.span, read.call.start) for read in reads)))
    refused: dict[Span, list[int]] = defaultdict(list)
    for watch in filter(_too_old, (watch for watch, _ in life.watches)):
        refused[watch.span].append(watch.end)
    healing = run.recording.healing or 0
    lists = (c.end for c in life.calls if c.method == "list" and c.failed and c.start < healing)
    last_failed_list = max(lists, default=0)
    stepped_down_at = _end_of_leadership(life)
    reported: set[Span] = set()
    for watch, stream in life.watches:
        if not watch.broken or last_use.overlapping(watch.span) > watch.end:
            continue
        if watch.start < stepped_down_at or (watch.span in reported and _too_old(watch)):
            continue
        reported.add(watch.span)
        did = "neither watched nor read there"
        ends = refused[watch.span]
        if again := ends[bisect_right(ends, watch.end) :][:1]:
            did = "only asked for compacted revisions there"
        unsent = run.events(watch, watch.last or watch.start_revision - 1)
        missed = next((each for each in unsent if watch.first or each.time > watch.end), None)
        fault = run.causes.of_call(stream, watch.end)
        what = "missed no event so far"
        if missed is not None:
            what = f"missed the events from {quoted(missed.key)} at revision {missed.revision} on"
        yield Finding(
            level=Level.ERROR if missed else Level.WARNING,
            who=life.process.name,
            time=watch.end,
            certain_at=max(
                run.calm_after(watch.end),
                run.after_backoff(max(watch.end, last_failed_list, *again)),
            ),
            text=f"The watch of {life.who} on {keys_words(*watch.span)} was {watch.ending}"
            f" {when(watch.end, fault)}. In the next {duration(life.end - watch.end)} it {did},"
            f" and {what}.",
            calls=[stream],
            keys=[missed.key] if missed else [],
            fault=fault,
        )


def _end_of_leadership(life: Life) -> int:
    """Return when its Lease expired for good, or 0. A former leader needs its watches no more."""
    last = next((call for call in reversed(life.calls) if call.holds_lease), None)
    expiry = 0 if last is None else last.end + (last.ttl or 0) * NS_PER_S
    return expiry if expiry < life.end else 0


def _too_old(watch: Watch) -> bool:
    """Return whether it asked for a revision that was compacted already."""
    at_once = watch.end - watch.start < _AT_ONCE_NS and watch.last < watch.start_revision
    return at_once and watch.ending is Ending.COMPACTED


def _last_use(watch: Watch) -> int:
    """Watches that break together must not excuse each other, so a broken one counts its start."""
    if watch.broken:
        return watch.start
    return NEVER if watch.ending is Ending.OPEN else watch.end
