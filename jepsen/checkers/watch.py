"""Check what watchers saw against what was written, and against each other (JEP-06..08,
WCH-17..32).

Workload ``watch``. Writers: f ``put`` (value: the value) and ``delete``, with the revision of the
response; a transaction on several keys is one operation per key, all with the same revision.
Watchers: f ``watch``, one operation for each stream. Its key is the prefix, its value
``[start_revision]``, its result the list of responses in order, each ``[header revision, [event,
...]]``; a response without events is progress. An event is ``[revision, "PUT" or "DELETE", key,
value, version, create_revision, previous value or null]`` (a DELETE has value null, version and
create_revision 0). A second item of the value, if there is one, has fields of `Details`.

The reference combines the responses to writers with the events of all watchers. If two of these
differ, that is a finding, whichever is right. Rules:

    filter      every event is in the watched range, not filtered out, and not before the start
    ordered     revisions never decrease, within a stream and across resumptions
    unique      no event appears twice
    atomic      all events of a revision are in one response
    reliable    no gaps: every write between the start and the last event or progress is shown
    resumable   the same holds from each stream's start, and no event is older than that
    bookmarkable   no event at or below a progress revision comes later
    sourced     every event is a write that did not certainly fail
    prev_kv, is_create, version   agree with the replayed history
    addressed   every response is for a watch of its stream
    caught up   (`check_caught_up`) in the end every watcher saw the last write

The trade-off: a write that appears in no event and no response is not missed, since nobody can know
about it.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, repeat
from typing import Any, Final, NamedTuple

from jepsen.checkers.compactions import Compaction, Compactions
from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

CHECKER: Final = "watch"
PUT: Final = "PUT"
DELETE: Final = "DELETE"
STRAY: Final = "stray"
"""The f of an operation that records a response for no open watch. Its result describes it."""


class Event(NamedTuple):
    """One event as it appears in a history."""

    revision: int
    kind: str
    key: str
    value: Any
    version: int
    create_revision: int
    previous: Any

    def __str__(self) -> str:
        what = self.key if self.value is None else f"{self.key} = {self.value}"
        return f"{self.kind} {what} at {self.revision}"


@dataclass
class Details:
    """A watch's options, and how it began and ended."""

    end: str | None = None
    """The end of the range. Without one, the key is a prefix."""
    filters: list[str] = field(default_factory=list)
    """The kinds of events that are left out."""
    prev_kv: bool = True
    slow: bool = False
    """Whether the client read slowly on purpose."""
    is_kvstore: bool = True
    created: int = 0
    """The revision in the reply to the creation, if it was recorded."""
    times: list[int] = field(default_factory=list)
    """When each response was read. If this is empty, the watch's end time is used."""
    refusal: str | None = None
    """The server's reason, if it did not create the watch."""
    cancel_sent: int | None = None
    """When the client asked to cancel the watch, if it did."""
    compact_revision: int | None = None
    """The compact revision in the response that cancelled the watch, if there was one."""
    awaited: int = 0
    """The revision of the last write, if the client timed out waiting for it."""


def details_of(op: Op) -> Details:
    return Details(**op.value[1]) if op.value[1:] else Details()


def _timed_responses(op: Op) -> Iterator[tuple[int | None, int, list[Any]]]:
    """Yield the time, header revision and events of each response. Hunts record no times."""
    times = chain(details_of(op).times, repeat(None))
    for time, (header, events) in zip(times, op.result or (), strict=False):
        yield time, header, events


def _timed_events(op: Op) -> Iterator[tuple[int | None, Event]]:
    for time, _, events in _timed_responses(op):
        yield from ((time, Event._make(event)) for event in events)


def time_of_passing(op: Op, revision: int) -> int | None:
    """Return when a watch first reported this revision or a later one, if that was recorded."""
    for time, header, events in _timed_responses(op):
        if (events[-1][0] if events else header) >= revision:
            return time
    return None


class KnownWrite(NamedTuple):
    """A write that an operation observed. ``version`` is None if only the writer saw it."""

    kind: str
    value: Any
    by: Op
    version: tuple[int, int] | None = None
    """(version, create_revision)."""
    time: int | None = None
    """When a watch showed it. Other operations show it at their end."""


@dataclass(slots=True)
class Reference:
    """All known writes, by (revision, key)."""

    known: dict[tuple[int, str], KnownWrite] = field(default_factory=dict)
    order: list[tuple[int, str]] = field(default_factory=list)
    by_key: dict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    open: dict[str, set[tuple[str, Any]]] = field(default_factory=lambda: defaultdict(set))
    """Key -> (kind, value) of the writes whose outcome and revision are unknown."""

    def before(self, key: str, revision: int) -> tuple[int, KnownWrite] | None:
        """Return the last known write of a key before a revision."""
        revisions = self.by_key.get(key, [])
        position = bisect_left(revisions, revision)
        if not position:
            return None
        at = revisions[position - 1]
        return at, self.known[at, key]

    def note(self, revision: int, key: str, shown: KnownWrite, findings: Findings) -> None:
        """Add an observed write, and a finding if an earlier observation contradicts it."""
        known = self.known.setdefault((revision, key), shown)
        if known[:2] != shown[:2]:
            text = f"{key!r} at {revision}: {known[:2]} for one, {shown[:2]} for another"
        elif known.version is None:
            self.known[revision, key] = known._replace(version=shown.version)
            return
        elif shown.version not in (None, known.version):
            text = f"{key!r} at {revision}: version and create revision {known.version} for one,"
            text += f" {shown.version} for another"
        else:
            return
        findings.append(Finding("watchers disagree", text, [known.by, shown.by], time=shown.time))

    def sort(self) -> None:
        """Build the indexes. Call this after all writes are noted, and again after adding more."""
        self.order = sorted(self.known)
        self.by_key.clear()
        for revision, key in self.order:
            self.by_key[key].append(revision)


def check(ops: Iterable[Op], *, compactions: Sequence[Compaction] | None = None) -> Verdict:
    """Check all watchers of the history. See the module's docstring.

    Args:
        compactions: all that were requested. A previous value may be missing only if its compaction
            was requested before the response. None: missing previous values are not checked.
    """
    checked_ops = [op for op in ops if op.workload == "watch"]
    watchers = [op for op in checked_ops if op.f == "watch" and op.outcome is not Outcome.FAIL]
    if not watchers:
        return Verdict(CHECKER, Validity.UNKNOWN, len(checked_ops), note="nobody watched")
    findings = Findings()
    findings += check_addressed(checked_ops)
    writes_and_watches = [op for op in checked_ops if op.f != STRAY]
    reference = collect(writes_and_watches, findings)
    check_sources(writes_and_watches, findings)
    check_watchers(watchers, reference, findings, compactions=compactions)
    return findings.verdict(CHECKER, len(checked_ops))


def check_addressed(ops: Iterable[Op]) -> list[Finding]:
    """Find the responses that were for no open watch of their stream."""
    return [Finding("response for no watch", op.result, [op]) for op in ops if op.f == STRAY]


def collect(ops: Iterable[Op], findings: Findings) -> Reference:
    """Merge the writes seen by all writers and watchers into one reference."""
    reference = Reference()
    for op in ops:
        if op.f == "watch":
            for time, event in _timed_events(op):
                value = event.value if event.kind == PUT else None
                version = (event.version, event.create_revision)
                write = KnownWrite(event.kind, value, op, version, time)
                reference.note(event.revision, event.key, write, findings)
        elif op.outcome is Outcome.OK and op.revision and op.result is not False:
            kind, value = write_of(op)
            reference.note(op.revision, op.key, KnownWrite(kind, value, op), findings)
        elif op.outcome is Outcome.INFO:
            reference.open[op.key].add(write_of(op))
    reference.sort()
    return reference


def write_of(op: Op) -> tuple[str, Any]:
    """Return (kind, value) of a writer's operation."""
    return (PUT, op.value) if op.f == "put" else (DELETE, None)


def events_of(op: Op) -> Iterable[Event]:
    return (Event._make(event) for _, events in op.result or () for event in events)


def check_sources(
    ops: Sequence[Op],
    findings: Findings,
    *,
    expires: Callable[[str], bool] = lambda key: False,
) -> None:
    """Check that every event is somebody's write.

    Args:
        expires: returns whether the server may delete a key by itself, because it has a lease.
    """
    possible: set[tuple[str, str, Any]] = set()
    failed: dict[tuple[str, str, Any], Op] = {}
    for op in ops:
        if op.f == "watch":
            continue
        write = (op.key, *write_of(op))
        if op.outcome is Outcome.FAIL or op.result is False:
            failed[write] = op
        else:
            possible.add(write)
    reported: set[tuple[str, str, Any]] = set()
    for op in ops:
        for time, event in _timed_events(op) if op.f == "watch" else ():
            write = (event.key, event.kind, event.value if event.kind == PUT else None)
            if write in possible or write in reported:
                continue
            if event.kind == DELETE and expires(event.key):
                continue
            reported.add(write)
            if write in failed:
                evidence = [failed[write], op]
                findings.append(Finding("failed write is there", f"{event}", evidence, time=time))
            else:
                findings.append(Finding("event out of nowhere", f"{event}", [op], time=time))


def check_watchers(
    watchers: Sequence[Op],
    reference: Reference,
    findings: Findings,
    *,
    compactions: Sequence[Compaction] | None = None,
) -> None:
    """Check each stream, and each client from one stream to the next."""
    requested = Compactions(compactions) if compactions is not None else None
    for op in watchers:
        Watcher(op, reference, findings, requested).check()
    _check_resumptions(watchers, findings)


def check_caught_up(watchers: Iterable[Op], last: Op) -> list[Finding]:
    """Find watchers that never saw the last write, which came after all faults were healed."""
    saw_last: dict[int, bool] = {}
    last_stream: dict[int, Op] = {}
    for op in watchers:
        if not last.key.startswith(op.key):
            continue
        last_stream[op.client] = op
        saw_last[op.client] = saw_last.get(op.client, False) or any(
            event.revision == last.revision and event.key == last.key for event in events_of(op)
        )
    text = f"a watcher was never shown the last write, of revision {last.revision}"
    return [
        Finding("watch fell silent", text, [last, last_stream[client]])
        for client, seen in saw_last.items()
        if not seen
    ]


def check_jumps(watchers: Iterable[Op], compactions: Iterable[Compaction]) -> list[Finding]:
    """Find streams that skip revisions which their client had not seen and nobody compacted."""
    requested = Compactions(compactions)
    findings = []
    reached: dict[int, tuple[int, Op]] = {}
    for op in sorted(watchers, key=lambda o: o.start):
        before = reached.get(op.client)
        compacted = requested.highest(op.start)
        if before is not None and before[0] + 1 < op.value[0] and compacted < op.value[0]:
            text = f"had reached {before[0]} and went on at {op.value[0]}, compacted: {compacted}"
            findings.append(Finding("history skipped", text, [before[1], op], time=op.start))
        revisions = [events[-1][0] if events else header for header, events in op.result or ()]
        start = op.value[0] - 1
        reached[op.client] = max([start, *revisions]), op
    return findings


class Watcher:
    """Checks all responses of one watch against the reference."""

    def __init__(
        self, op: Op, reference: Reference, findings: Findings, compactions: Compactions | None
    ) -> None:
        self._op = op
        self._reference = reference
        self._findings = findings
        self._compactions = compactions
        self._details = details_of(op)
        self._found: set[str] = set()
        self._time: int | None = None
        """When the response that is being checked arrived, if that was recorded."""

    def check(self) -> None:
        """Check the watch's responses, and report at most one finding of each kind."""
        op = self._op
        details = self._details
        start = op.value[0] - 1 if op.value[0] else details.created
        # etcd may start a watch from "now" slightly before the revision that it reports (WCH-08).
        floor = start if op.value[0] or details.is_kvstore else 0
        seen: set[tuple[int, str]] = set()
        bookmark = last_event = last = 0
        for time, header, events in _timed_responses(op):
            self._time = time
            if not events:
                if header < bookmark:
                    self._report("progress went back", f"from {bookmark} to {header}")
                bookmark = max(bookmark, header)
                last = max(last, header)
                continue
            if events[0][0] == last_event:
                self._report("revision split", f"{last_event} came in two responses")
            for event in map(Event._make, events):
                if not self._covers(event.key):
                    self._report("event of another range", f"{event}")
                elif event.kind in details.filters:
                    self._report("filter ignored", f"{event}")
                elif event.revision <= floor:
                    self._report("event before the start", f"{event}, from {floor + 1} on")
                elif (event.revision, event.key) in seen:
                    self._report("duplicate event", f"{event}")
                elif event.revision <= bookmark:
                    self._report("event after progress", f"{event}, after progress {bookmark}")
                elif event.revision < last:
                    self._report("events out of order", f"{event}, after revision {last}")
                if event.revision > header:
                    self._report("event from the future", f"{event}, in a response of {header}")
                seen.add((event.revision, event.key))
                last = max(last, event.revision)
                last_event = event.revision
                self._check_event(event)
                self._check_prev_kv_is_there(event)
        self._check_gaps(start, last, seen)

    def _covers(self, key: str) -> bool:
        end = self._details.end
        return key.startswith(self._op.key) if end is None else self._op.key <= key < end

    def _check_gaps(self, start: int, last: int, seen: set[tuple[int, str]]) -> None:
        order = self._reference.order
        if not self._op.value[0] and not self._details.created:
            if not seen:
                return
            start = min(revision for revision, _ in seen) - 1
        low = bisect_right(order, (start, "\U0010ffff"))
        high = bisect_left(order, (last + 1, ""))
        missing = [
            (revision, key)
            for revision, key in order[low:high]
            if self._covers(key) and (revision, key) not in seen
            if self._reference.known[revision, key].kind not in self._details.filters
        ]
        if missing:
            self._time = time_of_passing(self._op, missing[0][0])
            witness = self._reference.known[missing[0]].by
            more = f" and {len(missing) - 1} more" if missing[1:] else ""
            text = f"a watcher reached revision {last} without seeing the change of"
            text += f" {missing[0][1]!r} at revision {missing[0][0]}{more}"
            self._report(self._kind_of_loss(missing[0][0], missing[-1][0], seen), text, witness)

    def _kind_of_loss(self, first: int, last: int, seen: set[tuple[int, str]]) -> str:
        """Classify the loss of the events from revision `first` to `last`, for the finding."""
        op = self._op
        details = self._details
        compactions = self._compactions
        revisions = [revision for revision, _ in seen]
        if details.created and first > max(revisions, default=0):
            return "progress ahead of events"
        if first == last == op.value[0] and compactions and compactions.requested(first, op.end):
            return "event lost at the compact revision"
        if details.slow:
            return "event lost by a slow reader"
        if 0 < op.value[0] <= details.created and first <= max(details.created, min(revisions)):
            return "event lost while catching up"
        return "lost event"

    def _check_prev_kv_is_there(self, event: Event) -> None:
        """Check that an event has a previous value exactly if it should (WCH-27..29)."""
        details = self._details
        if event.previous is not None:
            if not details.prev_kv:
                self._report("prev_kv not asked for", f"{event} has a previous value")
        elif details.prev_kv and self._compactions and event.create_revision != event.revision:
            time = self._op.end if self._time is None else self._time
            # etcd forgets a watch's options when it is cancelled, and still sends its queued
            # events. The client has given those up, so they need not be complete.
            is_cancelled = details.cancel_sent is not None and details.cancel_sent <= time
            if not is_cancelled and self._compactions.highest(time) < event.revision:
                self._report("prev_kv missing", f"{event} changed a key, but has no previous value")

    def _check_event(self, event: Event) -> None:
        """Check prev_kv and the revisions of an event (JEP-07, WCH-17, WCH-18)."""
        creates = event.create_revision == event.revision
        if event.kind == PUT and (event.version == 1) != creates:
            self._report("wrong version", f"{event}")
        if event.kind == DELETE and (event.version or event.create_revision):
            self._report("wrong version", f"{event}: a DELETE has version and create revision 0")
        if event.kind == PUT and creates and event.previous is not None:
            self._report("wrong prev_kv", f"{event} is a create and has a previous value")
        found = self._reference.before(event.key, event.revision)
        if found is None:
            return  # no earlier write is known, but there may have been one
        before, prior = found
        existed = prior.kind == PUT
        between = self._reference.open.get(event.key, ())
        unsure = (DELETE, None) in between if existed else any(kind == PUT for kind, _ in between)
        reported = event.previous
        if reported is not None and reported != prior.value and (PUT, reported) not in between:
            text = f"{event} has that previous value, at {before} it was {prior[:2]}"
            self._report("wrong prev_kv", text, prior.by)
        if event.kind == DELETE and not existed and not unsure:
            self._report("deletion of nothing", f"{event}, gone since {before}", prior.by)
        if event.kind == PUT and creates == existed and not unsure:
            text = f"{event} is {'a' if creates else 'no'} create, at {before} it was {prior.kind}"
            self._report("wrong is_create", text, prior.by)
        elif event.kind == PUT and existed and prior.version and not between:
            expected = (prior.version[0] + 1, prior.version[1])
            if (event.version, event.create_revision) != expected:
                text = f"{event}, after version and create revision {prior.version} at {before}"
                self._report("wrong version", text, prior.by)

    def _report(self, kind: str, text: str, *others: Op) -> None:
        if kind not in self._found:
            self._found.add(kind)
            self._findings.append(Finding(kind, text, [*others, self._op], time=self._time))


def _check_resumptions(watchers: Iterable[Op], findings: Findings) -> None:
    """Check that a client's resumed stream shows only events newer than its previous stream's."""
    last: dict[tuple[int, str], tuple[int, Op]] = {}
    for op in sorted(watchers, key=lambda o: o.start):
        revisions = [event.revision for event in events_of(op)]
        before = last.get((op.client, op.key))
        if before is not None and revisions and op.value[0] and min(revisions) <= before[0]:
            text = f"was shown {before[0]}, resumed at {op.value[0]} and got {min(revisions)}"
            time = next(time for time, event in _timed_events(op) if event.revision <= before[0])
            findings.append(Finding("resumed too early", text, [before[1], op], time=time))
        if revisions:
            last[op.client, op.key] = (max(revisions), op)
