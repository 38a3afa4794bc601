"""Check the Lock and Election services against the queue of keys that they keep (CON-04..14).

The oldest key of a queue holds the lock, or leads. Each response that names a holder is compared
with listings of the queue, which the clients take with Range. A lease joins a queue only once, so a
key that has left never returns.

Workloads ``lock-service`` and ``election``. An entry is ``[key, create revision, mod revision,
value]``. An operation's key is its contender's key, or else the name of the queue.

    f                        value                     result
    list                     revision, 0 for now       the entries, oldest first
    lock                                               whether it was granted
    campaign                 [value]                   the key's create revision; 0 if refused
    proclaim                 the new value             whether it was accepted
    leader                                             an entry; None if there is no leader
    observe                                            [time, entry] for each response
    unlock, resign, revoke

A response may be delayed, so it need not be true when it arrives, only at some moment of its call.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise
from operator import attrgetter
from typing import Final, NamedTuple

from jepsen.checkers.leases import NS_PER_S
from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

LOCK_SERVICE: Final = "lock-service"
ELECTION: Final = "election"

TWO_HOLDERS: Final = "two holders"
NOT_RISING: Final = "revision did not rise"
LEASE_ENDED: Final = "granted after its lease ended"
STALE_HOLDER: Final = "stale holder"
WRONG_HOLDER: Final = "wrong holder"
OUT_OF_ORDER: Final = "leaders out of order"
NOT_RELEASED: Final = "key was not released"
FELL_SILENT: Final = "stream fell silent"

SILENT_S: Final = 8.0
SILENT_READS: Final = 30
"""A stream counts as silent if Leader returned a leader for this long and this often, but the
stream did not. The count proves that both the member and the client were running."""

_REVISION: Final = attrgetter("revision")
_ORDER: Final = attrgetter("create_revision", "mod_revision")
_START: Final = attrgetter("op.start")
_END: Final = attrgetter("op.end")


class Entry(NamedTuple):
    """One key of a queue."""

    key: str
    create_revision: int
    mod_revision: int
    value: str


@dataclass(frozen=True, slots=True)
class _Listing:
    """The queue at one revision."""

    op: Op
    revision: int
    entries: dict[str, Entry]
    """By key, oldest first."""

    def holder_before(self, create_revision: int) -> Entry | None:
        """Return the holder if it was created before this revision."""
        holder = next(iter(self.entries.values()), None)
        return holder if holder and holder.create_revision < create_revision else None


@dataclass(frozen=True, slots=True)
class _Response:
    """A response that names a holder. Revisions that are not known are 0."""

    op: Op
    key: str
    create_revision: int
    arrived: int
    revision: int = 0
    """A revision at which the key was the holder, according to the response."""
    entry: Entry | None = None

    def finding(self, kind: str, text: str, evidence: Op) -> Finding:
        at = f" at revision {self.revision}" if self.revision else ""
        claimed = f"{self.op.f.capitalize()} treated {self.key} as the holder{at}"
        return Finding(kind, f"{claimed}, but {text}", [evidence, self.op], time=self.arrived)


class _Listings:
    """All listings of a queue, by revision and by time."""

    def __init__(self, ops: Iterable[Op]) -> None:
        listings = [
            _Listing(op, op.value or op.revision, {row[0]: Entry(*row) for row in op.result})
            for op in ops
            if op.f == "list"
        ]
        self.created = {e.key: e.create_revision for x in listings for e in x.entries.values()}
        self._by_revision = sorted(listings, key=_REVISION)
        current = [listing for listing in listings if not listing.op.value]
        self._by_start = sorted(current, key=_START)
        self._by_end = sorted(current, key=_END)
        self._newest = list[_Listing](
            accumulate(self._by_end, lambda a, b: max(a, b, key=_REVISION))
        )

    def since(self, revision: int) -> Iterator[_Listing]:
        """Yield the listings of this revision and of later ones, in order."""
        listings = self._by_revision
        for position in range(bisect_left(listings, revision, key=_REVISION), len(listings)):
            yield listings[position]

    def before(self, time: int) -> _Listing | None:
        """Return the highest-revision listing that had completed before this time."""
        position = bisect_left(self._by_end, time, key=_END)
        return self._newest[position - 1] if position else None

    def after(self, time: int) -> _Listing | None:
        """Return the first listing of the current state that began after this time."""
        position = bisect_right(self._by_start, time, key=_START)
        return self._by_start[position] if position < len(self._by_start) else None


def check_queue(workload: str, ops: Iterable[Op]) -> Verdict:
    """Check the workload `LOCK_SERVICE` or `ELECTION`."""
    # Include the responses of streams that later broke.
    checked_ops = [
        op
        for op in ops
        if op.workload == workload and (op.outcome is Outcome.OK or op.f == "observe")
    ]
    listings = _Listings(checked_ops)
    responses = [response for op in checked_ops for response in _responses(op, listings)]
    findings = Findings()
    for response in responses:
        findings += _check_not_early(response, listings)
        findings += _check_not_stale(response, listings)
        findings += _check_holder_key(response, listings)
        findings += _check_reached_head(response, listings)
    findings += _check_revisions_rise(responses)
    findings += _check_streams_keep_up(checked_ops)
    for op in checked_ops:
        findings += _check_observe_order(op)
        findings += _check_absence(op, listings)

    compared = {response.op.f for response in responses if response.key in listings.created}
    needed = {"lock"} if workload == LOCK_SERVICE else {"campaign", "observe"}
    if not findings and not needed <= compared:
        note = f"no answer to {' or '.join(sorted(needed - compared))} could be checked"
        return Verdict(workload, Validity.UNKNOWN, len(checked_ops), note=note)
    return findings.verdict(workload, len(checked_ops))


def _responses(op: Op, listings: _Listings) -> Iterator[_Response]:
    if not op.result:
        return
    if op.f in ("lock", "proclaim"):
        yield _Response(op, op.key, listings.created.get(op.key, 0), op.end, op.revision)
    elif op.f == "campaign":  # ignore its header revision, which predates the win (CON-09)
        yield _Response(op, op.key, op.result, op.end)
    elif op.f in ("leader", "observe"):
        for arrived, row in op.result if op.f == "observe" else [(op.end, op.result)]:
            entry = Entry(*row)
            yield _Response(op, entry.key, entry.create_revision, arrived, op.revision, entry)


def _check_not_early(response: _Response, listings: _Listings) -> Iterator[Finding]:
    """Check that no older key is queued at the response's revision, or after its arrival."""
    at_revision = next(listings.since(response.revision), None) if response.revision else None
    for listing in (at_revision, listings.after(response.arrived)):
        if listing and (holder := listing.holder_before(response.create_revision)):
            text = f"{holder.key} still held at revision {listing.revision}"
            yield response.finding(TWO_HOLDERS, text, listing.op)
            return


def _check_reached_head(response: _Response, listings: _Listings) -> Iterator[Finding]:
    """Check that the holder did not leave the queue while an older key was still ahead."""
    if not response.create_revision:
        return
    for listing in listings.since(response.create_revision):
        holder = listing.holder_before(response.create_revision)
        if holder is None:
            return
        if response.key not in listing.entries:
            text = f"it was gone at revision {listing.revision}, where {holder.key} still held"
            yield response.finding(LEASE_ENDED, text, listing.op)
            return


def _check_not_stale(response: _Response, listings: _Listings) -> Iterator[Finding]:
    """Check that the holder was neither deleted nor rewritten before the call began."""
    prior = listings.before(response.op.start)
    if prior is None or not 0 < response.create_revision <= prior.revision:
        return
    listed = prior.entries.get(response.key)
    if listed is None:
        yield response.finding(STALE_HOLDER, "it was gone before the call began", prior.op)
    elif response.entry and response.entry.mod_revision < listed.mod_revision:
        text = f"its value was {listed.value!r} before the call began, not {response.entry.value!r}"
        yield response.finding(STALE_HOLDER, text, prior.op)


def _check_holder_key(response: _Response, listings: _Listings) -> Iterator[Finding]:
    """Check that the holder exists at the response's revision, as the response describes it."""
    listing = next(listings.since(response.revision or response.create_revision), None)
    if listing is None:
        return
    listed = listing.entries.get(response.key)
    exact = listing.revision == response.revision
    if listed is None:
        if exact:
            yield response.finding(LEASE_ENDED, "it did not exist then", listing.op)
        return
    other_contents = exact and response.entry not in (None, listed)
    if other_contents or listed.create_revision != response.create_revision:
        text = f"described it wrongly: it was {list(listed)} at revision {listing.revision}"
        yield response.finding(WRONG_HOLDER, text, listing.op)


def _check_revisions_rise(responses: Sequence[_Response]) -> Iterator[Finding]:
    """Check that each lock holder gets a higher revision than the previous one (CON-06)."""
    grants = [
        response for response in responses if response.op.f == "lock" and response.create_revision
    ]
    for earlier, later in pairwise(sorted(grants, key=attrgetter("create_revision"))):
        if later.revision <= earlier.revision:
            text = f"the holder before it had revision {earlier.revision}"
            yield later.finding(NOT_RISING, text, earlier.op)


def _check_observe_order(op: Op) -> Iterator[Finding]:
    """Check that Observe never repeats or goes back. It may skip leaders and values (CON-13)."""
    if op.f != "observe":
        return
    reports = [(arrived, Entry(*row)) for arrived, row in op.result]
    for (_, earlier), (arrived, later) in pairwise(reports):
        if _ORDER(later) <= _ORDER(earlier):
            text = f"Observe reported {list(later)} after {list(earlier)}"
            yield Finding(OUT_OF_ORDER, text, [op], time=arrived)


def _check_streams_keep_up(ops: Sequence[Op]) -> Iterator[Finding]:
    """Check that an open stream reports a long-lasting leader, or a later one (CON-13)."""
    reads_by_leader: dict[tuple[str, Entry], list[Op]] = defaultdict(list)
    for op in sorted(ops, key=attrgetter("start")):
        if op.f == "leader" and op.result:
            reads_by_leader[op.member, Entry(*op.result)].append(op)
    lasting = [(key, reads) for key, reads in reads_by_leader.items() if len(reads) >= SILENT_READS]
    streams = [op for op in ops if op.f == "observe" and op.outcome is Outcome.OK]
    for stream in (op for op in streams if op.end - op.start >= SILENT_S * NS_PER_S):
        reported = max((_ORDER(Entry(*row)) for _, row in stream.result), default=(0, 0))
        for (member, entry), all_reads in lasting:
            reads = [op for op in all_reads if stream.start <= op.start and op.end <= stream.end]
            if member != stream.member or _ORDER(entry) <= reported or len(reads) < SILENT_READS:
                continue
            if (seconds := (reads[-1].start - reads[0].end) / NS_PER_S) >= SILENT_S:
                text = f"Observe did not report {list(entry)}, which led for {seconds:.0f} s"
                yield Finding(FELL_SILENT, text, [reads[0], reads[-1], stream])


def _check_absence(op: Op, listings: _Listings) -> Iterator[Finding]:
    """Check that released or lost keys are gone, and that "no leader" means an empty queue."""
    earlier = listings.before(op.start)
    later = listings.after(op.end)
    if later is None:
        return
    released = op.f in ("unlock", "resign", "revoke")
    refused = op.f in ("lock", "campaign", "proclaim") and not op.result
    if (released or refused) and op.key in later.entries:
        text = f"{op.f.capitalize()} reported {op.key} gone, but it is still in the queue"
        yield Finding(NOT_RELEASED, text, [later.op, op])
    vacant = op.f == "leader" and op.result is None
    if vacant and earlier and (stayed := earlier.entries.keys() & later.entries.keys()):
        text = f"Leader found nobody, but {min(stayed)} was in the queue throughout the call"
        yield Finding(STALE_HOLDER, text, [earlier.op, later.op, op])
