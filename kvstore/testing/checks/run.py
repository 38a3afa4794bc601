"""The part of a recording that checks can judge, with the indexes that they share."""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import chain, pairwise
from typing import Final, NamedTuple

from kvstore.api.operations import READS, Action, Span
from kvstore.cluster.recording import causes
from kvstore.cluster.recording.calls import Call, Renewal, Watch
from kvstore.cluster.recording.key_history import KeyHistory
from kvstore.cluster.recording.records import NS_PER_S, Fault
from kvstore.cluster.recording.run import Change, Process, Reach, Recording, Role
from kvstore.testing.checks import leased_keys, patience, selectors, siblings
from kvstore.testing.checks.leased_keys import LeasedKey
from kvstore.testing.checks.spans import NEVER, Use
from kvstore.text.words import keys_words

WATCHES: Final = "watches"
KEYS: Final = "leased keys"
_SLACK_NS: Final = NS_PER_S // 5
"""A margin on the patience, so that a process that sleeps for exactly that long is not late."""
_EVENT_LAG_NS: Final = 2 * NS_PER_S
"""Time that the store's last events may take to reach the recording."""


class Read(NamedTuple):
    """A successful read of a range, or of the key in a compare.

    `action` is None for a compare, and for a watch that begins with all objects.
    """

    span: Span
    revision: int
    action: Action | None
    call: Call
    partial: bool = False

    @property
    def use(self) -> Use:
        return Use(self.span, self.revision, self.call.start)


class Holding(NamedTuple):
    """A watch or a leased key.

    Attributes:
        last_used: for a key, the last renewal of its lease, or 0.
        is_taken: the watch broke, or the key's lease expired. Its process did not end it.
    """

    kind: str
    span: Span
    copy: RecordedCopy
    start: int
    end: int
    last_used: int
    call: Call | None
    is_taken: bool

    @property
    def patterns(self) -> frozenset[siblings.Pattern]:
        """The name patterns that it shares with the watches or keys that may replace it."""
        is_top_level = siblings.is_top_level(self.span.key)
        return frozenset([siblings.TOP_LEVEL]) if is_top_level else siblings.patterns(self.span.key)

    @property
    def words(self) -> str:
        """Its name for use in a sentence, without an article."""
        return f"{'watch on' if self.kind == WATCHES else 'key'} {keys_words(*self.span)}"

    def is_in_use(self, time: int) -> bool:
        """Return whether it exists at a time. For a key, its lease must also be renewed again."""
        return self.start <= time <= min(self.end, self.last_used)

    def resembles(self, other: Holding) -> bool:
        return not self.patterns.isdisjoint(other.patterns)


@dataclass(eq=False)
class RecordedCopy:
    """One run of a program's process, from its start to its exit or the end of the recording."""

    process: Process
    end: int
    running: bool = False
    failed: bool = False
    calls: list[Call] = field(default_factory=list)

    @property
    def who(self) -> str:
        """The process's name for use in a sentence."""
        return "the program" if self.process.name == "program" else self.process.name

    @cached_property
    def watches(self) -> list[tuple[Watch, Call]]:
        """The process's watches, each with its stream, oldest first."""
        pairs = [(watch, call) for call in self.calls for watch in call.watches]
        return sorted(pairs, key=lambda each: each[0].start)

    @cached_property
    def renewals(self) -> dict[int, list[tuple[Renewal, Call]]]:
        """The renewals of each lease, with their streams, oldest first."""
        by_lease = defaultdict(list)
        for call in self.calls:
            for renewal in call.renewals:
                by_lease[renewal.lease].append((renewal, call))
        return {lease: sorted(own, key=lambda r: r[0].time) for lease, own in by_lease.items()}

    @cached_property
    def grants(self) -> dict[int, Renewal]:
        """Each lease's grant, represented as its first renewal."""
        granted = (call for call in self.calls if call.method == "LeaseGrant" and call.answered)
        return {call.lease: Renewal(call.end, call.lease, call.ttl) for call in granted}

    def calls_between(self, start: int, end: int) -> list[Call]:
        low, high = (bisect_left(self.calls, at, key=lambda c: c.start) for at in (start, end))
        return self.calls[low:high]

    def watch_holding(self, watch: Watch, stream: Call) -> Holding:
        end = watch.end
        return Holding(WATCHES, watch.span, self, watch.start, end, end, stream, watch.broken)

    def key_holding(self, key: LeasedKey) -> Holding:
        """Return a key's `Holding`. If it expired, it ends when the process could have noticed."""
        lease = key.binding.lease
        end = key.end
        renewal = self.renewals[lease][-1][0] if lease in self.renewals else None
        has_expired = bool(key.last and key.last.expired)
        if has_expired and (last := renewal or self.grants.get(lease)):
            # Clients renew a lease after at most half of its TTL.
            notified = self.notified_at(lease)
            next_renewal = last.time + (last.ttl or 0) * NS_PER_S // 2
            end = max(end, next_renewal if notified == NEVER else notified)
        last_used = renewal.time if renewal else 0
        span = Span(key.binding.key)
        return Holding(KEYS, span, self, key.start, end, last_used, key.call, has_expired)

    def notified_at(self, lease: int) -> int:
        """Return when the server first told the process that a lease had ended, or NEVER."""
        return self._notifications.get(lease, NEVER)

    @cached_property
    def _notifications(self) -> dict[int, int]:
        notified = [(c.end, lease) for c in self.calls if c.finds_no_lease for lease in c.leases()]
        notified += [(r.time, r.lease) for call in self.calls for r in call.renewals if r.ttl == 0]
        return {lease: time for time, lease in sorted(notified, reverse=True)}

    @cached_property
    def reads(self) -> list[Read]:
        return list(self._reads())

    def _reads(self) -> Iterator[Read]:
        for call in self.calls:
            for watch in call.watches:
                if watch.initial and watch.first:
                    yield Read(watch.span, watch.first - 1, None, call)
            if call.read_at and call.answered:
                for each in call.operations():
                    if each.action in READS:
                        revision = each.revision or call.read_at
                        yield Read(each.span, revision, each.action, call, each.partial)
                yield from (Read(each.span, call.read_at, None, call) for each in call.compares())


class Run:
    """A recording, indexed for the checks.

    Attributes:
        since: nothing before this time is judged, since calls or revisions there are not reliable.
        blind_spot: why `since` is not 0, as a clause. A rollback has none: the user chose it.
        patience: in nanoseconds.
    """

    def __init__(self, recording: Recording, patience_s: float | None = None) -> None:
        self.recording = recording
        self.causes = causes.Causes(recording)
        self.since, self.blind_spot = _reliable_since(recording)
        self.on_kubernetes = any(p.role is Role.SERVER for p in recording.processes)
        default_s = patience.default_s(kubernetes=self.on_kubernetes)
        self.patience = round((patience_s or default_s) * NS_PER_S) + _SLACK_NS
        self._processes = [
            replace(process, calls=[call for call in process.calls if call.end >= self.since])
            for process in recording.processes
        ]
        self._changes = [change for change in recording.changes if change.time >= self.since]
        self._copies = {
            p.name: _copies(p, recording.end) for p in self._processes if p.role is Role.PROGRAM
        }
        self.copies = [each for each in chain(*self._copies.values()) if each.calls]
        self.latest = {each.process.name: each for each in self.copies}
        self._in_span: dict[Span, list[Change]] = {}
        self._deadlines: dict[RecordedCopy, patience.Deadlines] = {}

    @cached_property
    def history(self) -> KeyHistory:
        return KeyHistory(self._processes, self._changes)

    def copy_at(self, name: str, time: int) -> RecordedCopy | None:
        """Return the run (from start to exit) of the process `name` that covers `time`."""
        copies = self._copies.get(name, [])
        ended = bisect_left(copies, time, key=lambda copy: copy.end)
        return copies[ended] if ended < len(copies) else None

    def due(self, copy: RecordedCopy, incident: int) -> int:
        """Return the deadline by which a process must recover from an incident."""
        # The proxy may end a call after its process has died. Do not blame its restart.
        is_after_exit = incident >= copy.end and not copy.running
        return NEVER if is_after_exit else self.undisturbed(copy, incident + self.patience)

    def undisturbed(self, copy: RecordedCopy, deadline: int) -> int:
        """Extend a deadline past any pauses, outages and failed or slow calls of the process."""
        if copy not in self._deadlines:
            # After a pause or outage, a client may first wait for its timeout, and then back off.
            grace = self.patience + patience.REACTION_NS
            setbacks = chain(
                patience.freezes(self.recording, copy.process.name, grace),
                patience.outages(self.recording, grace),
                patience.bad_calls(copy.calls, self.patience),
            )
            self._deadlines[copy] = patience.Deadlines(setbacks)
        return self._deadlines[copy].moved(deadline)

    @cached_property
    def leased_keys(self) -> dict[RecordedCopy, list[LeasedKey]]:
        """The leased keys that each copy has had, oldest first."""
        by_copy: dict[RecordedCopy, list[LeasedKey]] = defaultdict(list)
        for leased in leased_keys.of(self.history):
            if copy := self.copy_at(leased.binding.owner, leased.start):
                by_copy[copy].append(leased)
        return by_copy

    @cached_property
    def holdings(self) -> dict[str, list[Holding]]:
        """The watches and the leased keys of all copies. None outlasts its process."""
        held: dict[str, list[Holding]] = {WATCHES: [], KEYS: []}
        for copy in self.copies:
            watches = (copy.watch_holding(*each) for each in copy.watches if each[0].first)
            for each in chain(watches, map(copy.key_holding, self.leased_keys[copy])):
                held[each.kind].append(each._replace(end=min(each.end, copy.end)))
        return held

    def has_stepped_down(self, lost: Holding, due: int) -> bool:
        """Return whether a watch or key ended together with a lock not reacquired by `due`."""
        copy = lost.copy
        reaction = patience.REACTION_NS
        locks = [each for each in self.leased_keys[copy] if each.may_be_lock]
        terms = (each for each in locks if each.start < lost.start < each.end)
        ended = {t.binding.lock for t in terms if copy.key_holding(t).end > lost.end - reaction}
        for each in (each for each in locks if each.held_from + reaction <= due < each.end):
            # A leader may also step down by letting its lease run out.
            if max(each.start, copy.key_holding(each).last_used) > lost.end:
                ended.discard(each.binding.lock)
        return bool(ended)

    def events(self, watch: Watch, after: int, before: int = NEVER) -> Iterator[Change]:
        """Yield the events for a watch between two revisions."""
        if (changes := self._in_span.get(watch.span)) is None:
            low, high = (bisect_left(self._keys, k) for k in (watch.span.key, watch.span.limit))
            versions = (v for key in self._keys[low:high] for v in self.history.versions[key])
            changes = self._in_span[watch.span] = sorted(
                (v.change for v in versions), key=_revision
            )
        first = bisect_right(changes, after, key=_revision)
        for number in range(first, bisect_left(changes, before, key=_revision)):
            if wants(watch, changes[number]) and self._selects(watch, changes[number]):
                yield changes[number]

    def _selects(self, watch: Watch, change: Change) -> bool:
        """Return whether a watch's selectors match an object before or after a change."""
        if not any(watch.selector):
            return True
        versions = self.history.versions[change.key]
        at = bisect_left(versions, change.revision, key=lambda each: each.change.revision)
        stored = (each.change.stored for each in versions[max(0, at - 1) : at + 1])
        return any(selectors.matches(*watch.selector, value) for value in stored)

    @cached_property
    def _keys(self) -> list[bytes]:
        return sorted(self.history.versions)

    def has_all_events(self, start: int, end: int) -> bool:
        """Return whether no revision of a period is missing, as after a compaction."""
        index = bisect_left(self._holes, start, key=lambda hole: hole[1])
        return index == len(self._holes) or self._holes[index][0] > end

    @cached_property
    def _holes(self) -> list[tuple[int, int]]:
        changes = self._changes
        settled = self.recording.end - _EVENT_LAG_NS
        holes = [(a.time, b.time) for a, b in pairwise(changes) if b.revision > a.revision + 1]
        revisions = (c.revision for p in self._processes for c in p.calls if c.end < settled)
        if changes and max(revisions, default=0) > changes[-1].revision:
            holes.append((changes[-1].time, NEVER))
        return holes


def wants(watch: Watch, change: Change) -> bool:
    return watch.deletes if change.value is None else watch.puts


def when(time: int, fault: Fault | None) -> str:
    """Return "at 3.2 s, after kill m1 at 3.1 s"."""
    return f"at {time / NS_PER_S:.1f} s" + (f", after {causes.name(fault)}" if fault else "")


def _reliable_since(recording: Recording) -> tuple[int, str]:
    """Return `Run.since` and `Run.blind_spot`."""
    rollbacks = [f.end for f in recording.faults if recording.reach[f.name] is Reach.DATA]
    since = max([recording.whole_from, *rollbacks])
    if shared := [p for p in recording.processes if p.role is Role.SHARED and p.calls]:
        last_shared = max(call.end + 1 for process in shared for call in process.calls)
        return max(since, last_shared), f"the calls of {shared[0].name} belong to no single copy"
    return since, "the recording had no room for earlier calls" if recording.whole_from else ""


def _revision(change: Change) -> int:
    return change.revision


def _copies(process: Process, end: int) -> Sequence[RecordedCopy]:
    copies = [RecordedCopy(process, min(e.time, end), failed=e.failed) for e in process.exits]
    copies.append(RecordedCopy(process, end, running=True))
    number = 0
    for call in process.calls:
        while number < len(copies) - 1 and copies[number].end < call.start:
            number += 1
        copies[number].calls.append(call)
    return copies
