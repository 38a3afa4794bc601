"""Who held each Lease of Kubernetes, and until when, according to the copies' own writes."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from kvstore.cluster.recording.calls import WRITE_VERBS, Call
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.checks import writes
from kvstore.testing.checks.run import RecordedCopy


@dataclass(eq=False, slots=True)
class Term:
    """The time in which one copy held a Lease.

    Attributes:
        renewal: the last renewal that was applied, even if its response was lost.
        ending: the holder's voluntary release, or the write with which `successor` took the Lease.
    """

    copy: RecordedCopy
    start: int
    renewal: Call
    ending: Call | None = None
    successor: RecordedCopy | None = None

    @property
    def duration(self) -> int:
        """The Lease's duration at the last renewal. In a release, client-go writes 1 s."""
        return (self.renewal.ttl or 0) * NS_PER_S

    def is_in_force(self, time: int) -> bool:
        has_ended = self.ending is not None and self.ending.start <= time
        return self.start <= time <= self.renewal.end + self.duration and not has_ended


def leases(calls: Iterable[Call]) -> set[bytes]:
    """Return the paths of the objects that a response has shown to be Leases."""
    return {call.key for call in calls if call.holder and call.ttl}


def of(copies: Iterable[RecordedCopy], paths: set[bytes]) -> list[Term]:
    """Return all terms on the Leases at `paths`, oldest first."""
    by_lease: dict[bytes, list[tuple[RecordedCopy, Call]]] = defaultdict(list)
    for copy in copies:
        for call in copy.calls:
            if call.key in paths and call.method in WRITE_VERBS and writes.made_a_change(call):
                by_lease[call.key].append((copy, call))
    terms = (term for changes in by_lease.values() for term in _on_one_lease(_in_order(changes)))
    return sorted(terms, key=lambda term: term.start)


def _in_order(changes: list[tuple[RecordedCopy, Call]]) -> list[tuple[RecordedCopy, Call]]:
    """Sort by revision, since faults delay requests and responses. A deletion may have none."""
    ordered = []
    newest = 0
    for copy, call in sorted(changes, key=lambda each: each[1].end):
        newest = max(newest, call.revision)
        ordered.append((call.revision or newest, copy, call))
    return [(copy, call) for _, copy, call in sorted(ordered, key=lambda each: each[0])]


def _on_one_lease(changes: list[tuple[RecordedCopy, Call]]) -> Iterator[Term]:
    holders: dict[RecordedCopy, Term] = {}  # several, if they share one identity
    for copy, call in changes:
        own = holders.get(copy)
        if not (call.holder and call.ttl):
            if own is not None and _is_voluntary_release(own, call):
                holders.pop(copy).ending = call
            continue
        for term in list(holders.values()):
            if term is not own and term.renewal.holder != call.holder:
                term.ending = call
                term.successor = copy
                del holders[term.copy]
        if own is None:
            holders[copy] = own = Term(copy, call.start, call)
            yield own
        own.renewal = call


def _is_voluntary_release(term: Term, release: Call) -> bool:
    """Tell a resignation from client-go's ReleaseOnCancel after a long failure to renew."""
    return release.start < term.renewal.start + term.duration // 2
