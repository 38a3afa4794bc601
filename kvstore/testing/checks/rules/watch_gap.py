"""A process lost a watch and opened a new one, but missed an event in between. A watch is lost
when its stream breaks, or when a compaction or the server cancels it.

The check accepts a missed event if the process reads the changed key in time. But if the stream
broke, and the process itself chose the wrong revision to resume from, the read must come within
2 s.

The finding is an error if the process had read the watched values, or chose a revision to resume
from. Either action shows that the process needs every event. The finding is only a warning in these
cases:

- The process neither read the values nor chose a revision. It may want only new events, like
  `tail -f`.
- The process only counted the keys, or read only the first few.
- On Kubernetes, the new watch had no resourceVersion, and missed only deletions.

A process does not need the missed events if it rebuilds its state, for example by dropping a cache.
The check looks for such a rebuild in the process's reads, and only warns if they are inconclusive.
If the process rereads only part of the range, the check may take that for a rebuild, and overlook a
missed event on a key that was not reread.

Resume from the last event's revision plus one. If that revision is compacted, list the keys again.
Do not resume from "now", or from the header revision of the response that confirms a new watch
(`created=true`). In Kubernetes, resume from the last resourceVersion itself.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate
from typing import Final, NamedTuple

from kvstore.api.operations import Action, Span
from kvstore.cluster.recording.calls import Call, Ending, Watch
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Change
from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.reloads import Reload, Reloads
from kvstore.testing.checks.run import RecordedCopy, Run, wants, when
from kvstore.testing.checks.spans import NEVER, Use, Uses
from kvstore.text.words import count, keys_words, quoted

LEVEL: Final = Level.ERROR
_BEFORE_FAILURE_NS: Final = NS_PER_S // 2
"""The time to reread for a process that later fails. It is short, as the gap may be the cause."""


def find(run: Run) -> Iterator[Finding]:
    for copy in run.copies:
        if any(watch.broken for watch, _ in copy.watches):
            yield from _Watches(run, copy).gaps()
            yield from _unconfirmed(copy)


def _unconfirmed(copy: RecordedCopy) -> Iterator[Finding]:
    """Keep an incident open until the next watch is confirmed, which shows where it begins."""
    lost = {watch.span for watch, _ in copy.watches if watch.first and watch.broken}
    for new, _ in copy.watches:
        if new.span in lost and not new.first and new.ending is Ending.OPEN:
            who = copy.process.name
            text = "The next watch is not confirmed yet."
            yield Finding(level=LEVEL, who=who, time=new.start, certain_at=NEVER, text=text)


class _Gap(NamedTuple):
    """A broken watch and its successor, each with its stream."""

    old: Watch
    old_stream: Call
    new: Watch
    new_stream: Call


class _Series:
    """The created watches with one range and the same filters, oldest first."""

    def __init__(self, watches: list[tuple[Watch, Call]]) -> None:
        self._watches = watches
        self.example = watches[0][0]
        sent = sorted((watch.first, watch.last) for watch, _ in watches)
        self._firsts = [first for first, _ in sent]
        self._lasts = list(accumulate((last for _, last in sent), max))

    def was_sent(self, change: Change) -> bool:
        index = bisect_right(self._firsts, change.revision)
        return (
            index > 0 and self._lasts[index - 1] >= change.revision and wants(self.example, change)
        )

    def gaps(self) -> Iterator[_Gap]:
        for old, stream in self._watches:
            next_index = bisect_left(self._watches, old.end, key=lambda each: each[0].start)
            if old.broken and next_index < len(self._watches):
                yield _Gap(old, stream, *self._watches[next_index])


class _Reads(NamedTuple):
    """The reads of a process. Peeks are indexed by time, and the others by revision.

    Attributes:
        peeks: reads that count, or fetch only the first keys.
        beginnings: watches that begin with all objects, and so reveal every change but deletions.
        whole: reads that reveal every change in their range.
        lists: the reads in `whole` that cover more than one key.
        values: the reads in `whole` that fetch values, and not just compare them.
    """

    peeks: Uses
    beginnings: Uses
    whole: Uses
    lists: Uses
    values: Uses

    @classmethod
    def of(cls, copy: RecordedCopy) -> _Reads:
        peeks = []
        beginnings = []
        whole = []
        values = []
        for read in copy.reads:
            if read.action is Action.COUNT and not read.span.end:
                continue  # clients count one key to learn the revision, and not its value
            if read.call.watches:
                beginnings.append(read.use)
            if read.partial:
                peeks.append(Use(read.span, read.call.start, read.call.start))
            elif all(watch.lists for watch in read.call.watches):
                whole.append(read.use)
                if read.action is Action.GET:
                    values.append(read.use)
        lists = (use for use in whole if use.span.end)
        return cls(Uses(peeks), Uses(beginnings), Uses(whole), Uses(lists), Uses(values))


class _Watches:
    def __init__(self, run: Run, copy: RecordedCopy) -> None:
        self._run = run
        self._copy = copy
        self._reloads = Reloads(run, copy)
        alike = defaultdict(list)
        for watch, stream in copy.watches:
            if watch.first:
                alike[watch.span, watch.puts, watch.deletes, watch.selector].append((watch, stream))
        self._all = [_Series(watches) for watches in alike.values()]
        self._wide = [series for series in self._all if series.example.span.end]
        self._on_key: dict[bytes, list[_Series]] = defaultdict(list)
        for series in self._all:
            if not series.example.span.end:
                self._on_key[series.example.span.key].append(series)
        self._reads = _Reads.of(copy)
        self._taken = {
            call.revision: operation.key
            for call in copy.calls
            for operation in (call.operations() if call.revision else ())
            if operation.lease
        }

    def gaps(self) -> Iterator[Finding]:
        for series in self._all:
            judged_to = 0
            for gap in series.gaps():
                due = self._due(gap)
                # A process that then counts, or reads the first key, uses events only as hints.
                if self._reads.peeks.first(gap.old.span, gap.new.start) <= due:
                    continue
                skipped = self._run.events(gap.old, max(gap.old.last, judged_to), gap.new.first)
                lost = [each for each in skipped if self._is_lost(each, gap, due)]
                judged_to = max(judged_to, gap.new.first - 1)
                if lost and (level := self._level(gap, lost[0], due)):
                    yield self._finding(level, gap, lost, due)

    def _means_to_resume(self, gap: _Gap) -> bool:
        """Return whether the process resumed from its own revision, and so expects every event."""
        has_chosen = gap.old.ending is Ending.CUT and gap.new.start_revision > 0
        return has_chosen and not self._reloads.gave_revision(gap.old, gap.new)

    def _due(self, gap: _Gap) -> int:
        """Return the deadline for a reload. It is short if the process meant to resume."""
        if self._means_to_resume(gap):
            return self._run.undisturbed(self._copy, gap.new.start + REACTION_NS)
        return self._run.due(self._copy, gap.new.start)

    def _is_lost(self, change: Change, gap: _Gap, due: int) -> bool:
        key = Span(change.key)
        revision = change.revision
        # A program that lists any part of the range again may know that it needs no more.
        listed = self._reads.lists.first(gap.old.span, revision) <= due
        read = self._reads.whole.first(key, revision) <= due
        # A process that writes its leased key again, and watches from there, knows the key's state.
        retaken = self._taken.get(gap.new.start_revision - 1) == change.key
        if listed or read or retaken or self._was_sent(change):
            return False
        if change.value is not None and self._reads.beginnings.first(key, revision) <= due:
            return False
        # An object that came and went within the gap is in no cache, so none has to be removed.
        was_known = self._run.history.versions[change.key][0].change.revision <= gap.old.last
        return was_known or not gap.new.initial

    def _was_sent(self, change: Change) -> bool:
        covering = (series for series in self._wide if series.example.span.covers(change.key))
        return any(each.was_sent(change) for each in (*self._on_key.get(change.key, ()), *covering))

    def _has_state(self, old: Watch) -> bool:
        """Return whether the process had read the values that the lost events change."""
        if self._run.on_kubernetes:  # every watch there continues a list, or begins with one
            return True
        reads = self._reads
        sources = (reads.lists if old.span.end else reads.values, reads.beginnings)
        return any(each.first(old.span, 0) < old.end for each in sources)

    def _level(self, gap: _Gap, first_lost: Change, due: int) -> Level | None:
        """Return the gap's severity, or None if the process reloaded and needs no lost event."""
        if gap.new.initial:
            return Level.WARNING
        if self._means_to_resume(gap):
            return Level.ERROR
        reload = self._reloads.after(gap.old, gap.new, first_lost.time)
        if reload is Reload.SHOWN:
            return None
        # A partial read may be all that the process needs (a queue's head), or just a revision.
        has_peeked = self._reads.peeks.first(gap.old.span, gap.old.end) <= due
        is_stale = reload is Reload.NONE and self._has_state(gap.old) and not has_peeked
        return Level.ERROR if is_stale else Level.WARNING

    def _finding(self, level: Level, gap: _Gap, lost: list[Change], due: int) -> Finding:
        copy = self._copy
        old = gap.old
        new = gap.new
        fault = self._run.causes.of_call(gap.old_stream, old.end)
        others = f", nor {count(len(lost) - 1, 'other event')}" if len(lost) > 1 else ""
        return Finding(
            level=level,
            who=copy.process.name,
            time=old.end,
            certain_at=min(due, new.start + _BEFORE_FAILURE_NS) if copy.failed else due,
            text=f"The watch of {copy.who} on {keys_words(*old.span)} was {old.ending}"
            f" {when(old.end, fault)}, and the next one began at revision {new.first}. It"
            f" did not get or read {quoted(lost[0].key)} at revision {lost[0].revision}{others}.",
            calls=[gap.old_stream, gap.new_stream],
            keys=[lost[0].key],
            fault=fault,
        )
