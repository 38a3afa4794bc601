"""Attributes a revision to the call that made it, although that call got no response.

If a fault has kept the member's response from the client, the call has its revision. Any other call
is recognized by what it asked for, so the result says when there is another explanation.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvstore.api.operations import Action, Operation
from kvstore.cluster.recording.calls import OK, OPEN, Call
from kvstore.cluster.recording.run import Change, Process

IN_FLIGHT_NS: Final = 10_000_000_000
"""How long after its end a call is a likely cause of a revision. Older calls are a last resort."""
_MAX_IN_FLIGHT: Final = 100
"""How many of the latest calls on a key are considered for one revision."""
_MAX_WITNESSES: Final = 1000
"""How many responses after a call's start are searched for its revision."""

_Target = bytes | int | None
"""The target of a write: a key, the keys of a lease, or None for any range."""


class Sent(NamedTuple):
    """A call, and the name of its process."""

    who: str
    call: Call


@dataclass(frozen=True, slots=True, kw_only=True)
class UnansweredWrite:
    """A write that was applied, although its caller got an error or stopped waiting.

    Attributes:
        changes: the events of its revision.
        time: when it was first seen to be applied.
        rivals: the other calls without a response that would have made the same events.
        may_be_expiry: it deletes leased keys, which the end of their lease would have done too.
        overwritten: an event that it has replaced, and whose call began after its own had ended.
    """

    who: str
    call: Call
    changes: Sequence[Change]
    time: int
    rivals: int = 0
    may_be_expiry: bool = False
    overwritten: Change | None = None

    @property
    def revision(self) -> int:
        return self.changes[0].revision

    @property
    def late_ns(self) -> int:
        """Time from the end of its call until it was applied; 0 if it was applied first."""
        return max(0, self.time - self.call.end)


class Senders:
    """An index of the calls that may have made a revision, but did not return its number."""

    def __init__(self, processes: Sequence[Process]) -> None:
        self._waiting: dict[_Target, list[Sent]] = defaultdict(list)
        for process in processes:
            for call in process.calls:
                if not call.revision and not call.refused:
                    for target in set(_targets(call)):
                        self._waiting[target].append(Sent(process.name, call))
        for same_target in self._waiting.values():
            same_target.sort(key=_start)
        responses = (call for process in processes for call in process.calls if call.read_at)
        self._responses = sorted(responses, key=_end) if self._waiting else []
        self._attributed: set[Call] = set()

    def of(self, changes: Sequence[Change], lease: int) -> list[Sent]:
        """Return the calls that may have made the events of one revision, the likeliest last.

        Args:
            lease: the keys' lease, if the events only delete keys of one lease.
        """
        first = changes[0]
        begun = {
            each
            for target in (first.key, lease, None)
            for each in self._last_begun(target, first.time)
            if each.call not in self._attributed and _explains(each.call, changes, lease)
        }
        senders = sorted(begun, key=lambda each: (each.call.start, each.who, each.call.end))
        recent = [each for each in senders if first.time <= each.call.end + IN_FLIGHT_NS]
        # Lease expiry can explain deleted leased keys. Any other event needs a call, however old.
        return recent if lease else recent or senders

    def attribute(self, call: Call) -> bool:
        """Mark a call as the cause of a revision. Return False if it was already marked."""
        is_first = call not in self._attributed
        self._attributed.add(call)
        return is_first

    def first_seen(self, call: Call, change: Change) -> int:
        """Return the earliest time at which a watch event or a response showed `change` applied.

        The watch that records a real cluster can lag, which must not make a write look late.
        """
        if has_lost_success(call):
            return min(change.time, call.end)
        first_index = bisect_left(self._responses, call.start, key=_end)
        later = self._responses[first_index : first_index + _MAX_WITNESSES]
        witnesses = (each.end for each in later if each.read_at >= change.revision)
        return min(change.time, next(witnesses, change.time))

    def _last_begun(self, target: _Target, time: int) -> list[Sent]:
        same_target = self._waiting.get(target, [])
        begun = bisect_right(same_target, time, key=_start)
        return same_target[max(0, begun - _MAX_IN_FLIGHT) : begun]


def is_unanswered(call: Call) -> bool:
    """Return whether a call has ended without telling its client of a success."""
    return call.code not in (OK, OPEN)


def has_lost_success(call: Call) -> bool:
    """Return whether the member applied a call, but a fault dropped the response."""
    return bool(call.revision) or call.fault == "lose-answer"


def _targets(call: Call) -> Iterator[_Target]:
    """Yield what a call may have written. Lock, Campaign and LeaseRevoke return no revision."""
    if call.method == "LeaseRevoke" and call.lease:
        yield call.lease
    outcome_unknown = call.code != OK and not call.read_at
    for operation in call.operations():
        if operation.action is Action.ACQUIRE:
            yield _lock_key(operation)
        elif operation.action in (Action.PUT, Action.DELETE) and outcome_unknown:
            yield None if operation.end else operation.key


def _explains(call: Call, changes: Sequence[Change], lease: int) -> bool:
    if call.method == "LeaseRevoke":
        return call.lease == lease
    operations = call.operations()
    return all(any(_makes(each, change) for each in operations) for change in changes)


def _makes(operation: Operation, change: Change) -> bool:
    if change.value is None:
        return operation.action is Action.DELETE and operation.span.covers(change.key)
    if operation.action is Action.ACQUIRE:
        return change.key == _lock_key(operation)
    # A put without a lease may ask to keep the one that its key has.
    same_lease = operation.lease in (change.lease, 0)
    same_pair = (operation.key, operation.value) == (change.key, change.value)
    return operation.action is Action.PUT and same_pair and same_lease


def _lock_key(acquire: Operation) -> bytes:
    return b"%s/%x" % (acquire.key, acquire.lease)


def _start(sent: Sent) -> int:
    return sent.call.start


def _end(call: Call) -> int:
    return call.end
