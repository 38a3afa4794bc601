"""A watch was cut, compacted or cancelled by the server, and the next one on the same range started
later. An event between the two was never sent to the process, nor covered by a later read. It is
only a warning if the process was sent a later event of each such key, or if a watch without
a resourceVersion has lost only deletions. The check is wrong about a program that wants only new
events, as `tail -f` does. A later list of a part of the range hides the bug.

Resume from the last event's revision plus one, and not from "now" or from the revision in the
header of `created`. If that revision is compacted, list the keys again. In Kubernetes, resume from
the last resourceVersion itself.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.run import CALM_NS, Life, Run, wants, when
from kvstore.testing.checks.spans import Highest
from kvstore.testing.recording.calls import Action, Call, Span, Watch
from kvstore.testing.recording.records import NS_PER_S
from kvstore.testing.recording.run import Change
from kvstore.text.words import count, keys_words, quoted

LEVEL: Final = Level.ERROR
_LAST_VERSIONS: Final = 1000
_BEFORE_FAILURE_NS: Final = NS_PER_S // 2
"""Time to read that a process must have had if it then failed. The gap may be the reason."""


def find(run: Run) -> Iterator[Finding]:
    for life in run.lives:
        if any(watch.broken for watch, _ in life.watches):
            yield from _Watches(run, life).gaps()


class _Series:
    """The created watches with one range and the same filters, oldest first."""

    def __init__(self, watches: list[tuple[Watch, Call]]) -> None:
        self.watches, self.example = watches, watches[0][0]
        sent = sorted((watch.first, watch.last) for watch, _ in watches)
        self._firsts = [first for first, _ in sent]
        self._lasts = list(accumulate((last for _, last in sent), max))

    def was_sent(self, change: Change) -> bool:
        begun = bisect_right(self._firsts, change.revision)
        return (
            begun > 0 and self._lasts[begun - 1] >= change.revision and wants(self.example, change)
        )

    def successor(self, old: Watch) -> tuple[Watch, Call] | None:
        earlier = bisect_left(self.watches, old.end, key=lambda each: each[0].start)
        return self.watches[earlier] if earlier < len(self.watches) else None


class _Watches:
    def __init__(self, run: Run, life: Life) -> None:
        self._run, self._life = run, life
        alike = defaultdict(list)
        for watch, stream in life.watches:
            if watch.first:
                alike[watch.span, watch.puts, watch.deletes, watch.selector].append((watch, stream))
        self._all = [_Series(watches) for watches in alike.values()]
        self._wide = [series for series in self._all if series.example.span.end]
        self._on_key: dict[bytes, list[_Series]] = defaultdict(list)
        for series in self._all:
            if not series.example.span.end:
                self._on_key[series.example.span.key].append(series)
        # Clients count one key to learn the revision, which tells them nothing of its value.
        reads = [read for read in life.reads() if read.span.end or read.action is not Action.COUNT]
        self._peeked = Highest((read.span, read.call.start) for read in reads if read.partial)
        # A watch that begins with all objects tells of every change but a deletion.
        self._began = Highest((read.span, read.revision) for read in reads if read.call.watches)
        reads = [
            read
            for read in reads
            if not read.partial and all(watch.lists for watch in read.call.watches)
        ]
        self._read = Highest((read.span, read.revision) for read in reads)
        self._listed = Highest((read.span, read.revision) for read in reads if read.span.end)

    def gaps(self) -> Iterator[Finding]:
        for series in self._all:
            # A program that lists any part of the range again may know that it needs no more.
            known = self._listed.overlapping(series.example.span)
            peeked = self._peeked.overlapping(series.example.span)
            for old, stream in series.watches:
                successor = series.successor(old) if old.broken else None
                # One that goes on to count, or to read the first key, takes events only as hints.
                if successor and peeked < successor[0].start:
                    skipped = self._run.events(old, max(old.last, known), successor[0].first)
                    lost = [each for each in skipped if not self._knows(series, each)]
                    if successor[0].initial:
                        lost = [each for each in lost if self._existed(each, old.last)]
                    known = max(known, lost[-1].revision if lost else 0)
                    if lost:
                        yield self._finding(series, lost, (old, stream), successor)

    def _knows(self, own: _Series, change: Change) -> bool:
        if own.was_sent(change) or self._read.overlapping(Span(change.key)) >= change.revision:
            return True
        began = self._began.overlapping(Span(change.key))
        if change.value is not None and began >= change.revision:
            return True
        covering = (series for series in self._wide if series.example.span.covers(change.key))
        return any(each.was_sent(change) for each in (*self._on_key.get(change.key, ()), *covering))

    def _existed(self, change: Change, revision: int) -> bool:
        return self._run.history.versions[change.key][0].change.revision <= revision

    def _finding(
        self, series: _Series, lost: list[Change], old: tuple[Watch, Call], new: tuple[Watch, Call]
    ) -> Finding:
        run, life, (ended, stream), (resumed, _) = self._run, self._life, old, new
        stale = next((each for each in lost if not self._is_superseded(series, each)), None)
        shown, fault = stale or lost[0], run.causes.of_call(stream, ended.end)
        others = f", nor {count(len(lost) - 1, 'other event')}" * (len(lost) > 1)
        return Finding(
            level=Level.ERROR if stale and not resumed.initial else Level.WARNING,
            who=life.process.name,
            time=ended.end,
            certain_at=resumed.start + (_BEFORE_FAILURE_NS if life.failed else CALM_NS),
            text=f"The watch of {life.who} on {keys_words(*ended.span)} was {ended.ending}"
            f" {when(ended.end, fault)}, and the next one began at revision {resumed.first}. It"
            f" never got or read {quoted(shown.key)} at revision {shown.revision}{others}.",
            calls=[stream, new[1]],
            keys=[shown.key],
            fault=fault,
        )

    def _is_superseded(self, series: _Series, change: Change) -> bool:
        """Return whether it was sent one of the key's last events, if they are later."""
        last = self._run.history.versions[change.key][-_LAST_VERSIONS:]
        return any(v.change.revision > change.revision and series.was_sent(v.change) for v in last)
