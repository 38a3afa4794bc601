"""On Kubernetes, a copy changed an object although another copy had taken over the leader Lease.
The former leader has one Lease duration to stop writing. This grace period restarts after each
fault that hits the former leader.

Some writes do not need the Lease, so the check ignores them:

- writes to Event objects;
- writes by a copy that holds another Lease;
- writes that a *standby* (a copy without the Lease) also makes: some standby has already used the
  same verb on the same object. Objects whose names differ only in numbers or IDs count as the same.

If the former leader's write changed nothing, the finding is only a warning. The check also warns if
a standby copy changes an object that the leader has changed.

When the Lease is lost, exit or stop all work. In client-go, exit in `OnStoppedLeading`.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from kvstore.cluster.recording.calls import OPEN, Call
from kvstore.cluster.recording.causes import is_outage
from kvstore.cluster.recording.records import NS_PER_S, Fault
from kvstore.testing.checks import terms, writes
from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.patience import Deadlines, Setback
from kvstore.testing.checks.run import RecordedCopy, Run, when
from kvstore.testing.checks.spans import NEVER
from kvstore.testing.checks.terms import Term
from kvstore.text.key_shapes import key_shape
from kvstore.text.words import duration, quoted

LEVEL: Final = Level.ERROR
_NEXT_WRITE_NS: Final = 5 * NS_PER_S
"""How long after the grace period a run waits for another write by a former leader."""


def find(run: Run) -> Iterator[Finding]:
    calls = [(copy, call) for copy in run.copies for call in copy.calls]
    if leases := terms.leases(call for _, call in calls):
        work = [(copy, call) for copy, call in calls if writes.is_work(call, leases)]
        work.sort(key=lambda each: each[1].start)
        yield from _Leaders(run, terms.of(run.copies, leases)).judge(work)


class _Leaders:
    def __init__(self, run: Run, all_terms: Sequence[Term]) -> None:
        self._run = run
        self._coming = deque(all_terms)
        self._last: dict[RecordedCopy, tuple[int, Term]] = {}
        """For each copy, until when it may write, and the term that allows it."""
        self._unelected: set[tuple[str, bytes]] = set()
        """The call sites in the program that have written without a Lease."""
        self._owners: dict[bytes, Term] = {}
        """The term in which a leader has last changed each object."""
        self._overdue: dict[Term, Call] = {}
        """For each term, its former leader's last write in the grace period after the takeover."""

    def judge(self, work: Sequence[tuple[RecordedCopy, Call]]) -> Iterator[Finding]:
        for copy, call in work:
            self._begin_terms(call.start)
            until, term = self._last.get(copy, (-1, None))
            if term is not None and call.start <= until:
                self._on_allowed_write(term, call)
                continue
            call_site = (call.method, key_shape(call.key))
            if term is None or term.successor is None or call_site in self._unelected:
                self._unelected.add(call_site)
                yield from self._on_standby_write(copy, call)
            elif call.code != OPEN:
                yield _late_write(self._run, term, call, certain_at=0)
        self._begin_terms(NEVER)
        yield from self._suspects()

    def _begin_terms(self, time: int) -> None:
        while self._coming and self._coming[0].start <= time:
            term = self._coming.popleft()
            until = _grace_end(self._run, term)
            if until >= self._last.get(term.copy, (0, None))[0]:
                self._last[term.copy] = (until, term)

    def _on_allowed_write(self, term: Term, call: Call) -> None:
        if term.successor and term.ending and term.ending.end < call.start:
            self._overdue[term] = call
        elif writes.made_a_change(call):
            self._owners[call.key] = term

    def _on_standby_write(self, copy: RecordedCopy, call: Call) -> Iterator[Finding]:
        """Warn if a standby changes an object of the leader. Its other writes may be intended."""
        owner = self._owners.get(call.key)
        if owner is None or owner.copy.process is copy.process:
            return
        is_set_up = call.start <= copy.calls[0].start + owner.duration  # such as creating a cert
        if owner.is_in_force(call.start) and writes.made_a_change(call) and not is_set_up:
            yield _standby_write(copy, call, owner)

    def _suspects(self) -> Iterator[Finding]:
        """Yield an open finding for each running former leader that wrote in its grace period."""
        for copy, (until, term) in self._last.items():
            known_at = until + _NEXT_WRITE_NS
            if term in self._overdue and copy.running and copy.end < known_at:
                yield _late_write(self._run, term, self._overdue[term], certain_at=known_at)


def _grace_end(run: Run, term: Term) -> int:
    """Return when a former leader must stop writing. Pauses and partitions extend the time."""
    if term.ending is None:
        return NEVER
    if term.successor is None:
        return term.ending.end
    setbacks = (Setback(f.start, f.end + term.duration) for f in _faults_on(run, term.copy))
    return Deadlines(setbacks).moved(term.ending.end + term.duration)


def _faults_on(run: Run, copy: RecordedCopy) -> Iterator[Fault]:
    name = copy.process.name
    reach = run.recording.reach
    for fault in run.recording.faults:
        if fault.effect and (name in fault.targets or is_outage(fault, reach[fault.name], name)):
            yield fault


def _cause(run: Run, term: Term, takeover: Call) -> Fault | None:
    """Return the fault that kept a copy from renewing: one aimed at it, or one on its calls."""
    since = term.renewal.start
    during = [f for f in _faults_on(run, term.copy) if f.end >= since and f.start <= takeover.end]
    if during:
        return max(during, key=lambda fault: min(fault.end, takeover.end) - max(fault.start, since))
    return next(reversed(run.causes.touching([term.copy.process], takeover.end)), None)


def _late_write(run: Run, term: Term, call: Call, *, certain_at: int) -> Finding:
    takeover = term.ending
    successor = term.successor
    assert takeover is not None
    assert successor is not None
    fault = _cause(run, term, takeover)
    changed = writes.made_a_change(call)
    effect = "" if changed else " That changed nothing." if call.answered else " That failed."
    return Finding(
        level=LEVEL if changed else Level.WARNING,
        who=term.copy.process.name,
        time=call.start,
        certain_at=certain_at,
        text=f"The Lease {_name(takeover)} passed from {term.copy.who} to {successor.who}"
        f" {when(takeover.end, fault)}, but {duration(call.start - takeover.end)} later"
        f" {term.copy.who} still sent {_request(call)}.{effect}",
        calls=[term.renewal, takeover, call],
        fault=fault,
    )


def _standby_write(copy: RecordedCopy, call: Call, owner: Term) -> Finding:
    return Finding(
        level=Level.WARNING,
        who=copy.process.name,
        time=call.start,
        certain_at=0,
        text=f"Without a Lease, {copy.who} sent {_request(call)} {when(call.start, None)}, although"
        f" {owner.copy.who} held the Lease {_name(owner.renewal)} and had changed that object too.",
        calls=[call],
    )


def _name(on_lease: Call) -> str:
    return quoted(on_lease.key.rpartition(b"/")[2])


def _request(call: Call) -> str:
    return f"{call.method} {quoted(call.key, 120)}"
