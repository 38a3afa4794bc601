"""Joins the store's events with a program's calls: who wrote each key, and who held each lock.

The events say what happened, and the revision in a call's response says who did it. A leased key
that goes without such a call went with its lease.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final, NamedTuple

from kvstore.testing.recording.calls import OK, Action, Call, Operation
from kvstore.testing.recording.run import Change, Process
from kvstore.text.words import quoted

UNKNOWN: Final = "(unknown)"
_VARIABLE: Final = re.compile(rb"[0-9a-fA-F-]+")
_DIGIT: Final = re.compile(rb"[0-9]")
_IN_FLIGHT_NS: Final = 10_000_000_000
"""How long after its client has given up a request may still be applied."""
_MAX_IN_FLIGHT: Final = 100
"""The last unanswered writes of a key that are considered for one event."""


@dataclass(frozen=True, slots=True)
class Claim:
    """A key while it has one lease.

    Attributes:
        lock: the name of its lock or election, or else the key itself.
        since: the event that began it.
    """

    key: bytes
    lease: int
    owner: str
    lock: bytes
    since: Change


@dataclass(slots=True)
class Version:
    """One event of a key, and who caused it.

    Attributes:
        writer: a process's name, or other words for the report.
        call: the one that made it, if that is known.
        ended: the claim that it has ended, if any.
        expired: that claim went with its lease, which no process had revoked.
    """

    change: Change
    writer: str
    call: Call | None = None
    ended: Claim | None = None
    expired: bool = False


class Handover(NamedTuple):
    """A lock has another holder from this revision on, or None."""

    revision: int
    holder: Claim | None


@dataclass(frozen=True, slots=True)
class Notice:
    """Something that no single call shows."""

    time: int
    who: str
    text: str


class _Unanswered(NamedTuple):
    who: str
    call: Call
    operation: Operation


class KeyHistory:
    """The versions of all keys.

    Attributes:
        in_order: the versions of all keys together.
        claims: the leased keys at the end.
        handovers: those of each lock. Its holder has the oldest of its leased keys.
        users: the processes that have had a key of each lock.
        notices: ends of leases and changes of a lock's holder, in order.
    """

    def __init__(self, processes: Sequence[Process], changes: Iterable[Change]) -> None:
        self.versions: dict[bytes, list[Version]] = defaultdict(list)
        self.in_order: list[Version] = []
        self.claims: dict[bytes, Claim] = {}
        self.handovers: dict[bytes, list[Handover]] = defaultdict(list)
        self.users: dict[bytes, set[str]] = defaultdict(set)
        self.notices: list[Notice] = []
        self._writers: dict[int, tuple[str, Call]] = {}
        self._owners: dict[int, str] = {}
        self._revokes: dict[int, tuple[str, int]] = {}
        self._unanswered: dict[bytes, list[_Unanswered]] = defaultdict(list)
        for process in processes:
            for call in process.calls:
                self._on_call(process.name, call)
        for same_key in self._unanswered.values():
            same_key.sort(key=lambda each: each.call.start)
        self._queues: dict[bytes, dict[bytes, Claim]] = defaultdict(dict)
        self._last_holders: dict[bytes, str] = {}
        for _, group in groupby(changes, lambda change: change.revision):
            self._on_revision(list(group))

    def _on_call(self, who: str, call: Call) -> None:
        if call.revision:
            self._writers.setdefault(call.revision, (who, call))
        elif call.code != OK and not call.read_at and not call.refused:
            for operation in call.operations():
                if operation.action in (Action.PUT, Action.DELETE):
                    self._unanswered[operation.key].append(_Unanswered(who, call, operation))
        if call.method == "LeaseGrant" and call.lease:
            self._owners[call.lease] = who
        elif call.method == "LeaseRevoke" and not call.refused:
            self._revokes.setdefault(call.lease, (who, call.start))

    def _on_revision(self, changes: list[Change]) -> None:
        first, expired = changes[0], False
        writer, call = self._writers.get(first.revision) or self._sender(first)
        writer, claim = writer or self._owners.get(first.lease, ""), self.claims.get(first.key)
        words = writer or UNKNOWN
        if not writer and claim and first.value is None and not self._in_flight(first):
            words, expired = self._end_lease(claim, changes)
        locks: dict[bytes, None] = {}
        for change in changes:
            version = Version(change, words, call, None, expired)
            self.versions[change.key].append(version)
            self.in_order.append(version)
            if change.lease or change.key in self.claims:
                self._apply(version, writer, locks)
        for lock in locks:
            self._note_holder(lock, first)

    def _in_flight(self, change: Change) -> list[_Unanswered]:
        """Return the unanswered writes that may have made an event."""
        same_key = self._unanswered.get(change.key, [])
        begun = bisect_right(same_key, change.time, key=lambda each: each.call.start)
        return [
            each
            for each in same_key[max(0, begun - _MAX_IN_FLIGHT) : begun]
            if change.time <= each.call.end + _IN_FLIGHT_NS
            and change.value == (each.operation.value or None)
        ]

    def _sender(self, change: Change) -> tuple[str, Call | None]:
        """Return who has sent this very write without getting an answer, if only one has."""
        may_be_expiry = change.value is None and change.key in self.claims
        senders = [] if may_be_expiry else self._in_flight(change)
        if len({each.who for each in senders}) != 1:
            return "", None
        return senders[-1].who, senders[-1].call

    def _end_lease(self, claim: Claim, changes: list[Change]) -> tuple[str, bool]:
        """Return the cause in words, and whether it was an expiry."""
        first = changes[0]
        revoker, since = self._revokes.get(claim.lease, ("", first.time + 1))
        if since <= first.time:
            return f"{revoker}, by revoking lease {claim.lease:x}", False
        more = f" and {len(changes) - 1:,} more" if changes[1:] else ""
        text = f"its lease {claim.lease:x} has expired, which deletes {quoted(first.key)}{more}"
        self.notices.append(Notice(first.time, claim.owner, f"{text} at revision {first.revision}"))
        return f"the expiry of lease {claim.lease:x}", True

    def _apply(self, version: Version, writer: str, changed_locks: dict[bytes, None]) -> None:
        change = version.change
        key, lease, old = change.key, change.lease, self.claims.get(change.key)
        if old is not None and old.lease == lease:
            return
        if old is not None:
            del self.claims[key], self._queues[old.lock][key]
            version.ended, changed_locks[old.lock] = old, None
        if lease:
            lock, owner = lock_of(key, lease), writer or UNKNOWN
            self.claims[key] = self._queues[lock][key] = Claim(key, lease, owner, lock, change)
            self.users[lock].add(owner)
            changed_locks[lock] = None

    def _note_holder(self, lock: bytes, change: Change) -> None:
        holder, handovers = next(iter(self._queues[lock].values()), None), self.handovers[lock]
        if not handovers or handovers[-1].holder is not holder:
            handovers.append(Handover(change.revision, holder))
        if holder is None:
            del self._queues[lock]
            return
        before, self._last_holders[lock] = self._last_holders.get(lock, holder.owner), holder.owner
        if before != holder.owner:
            text = f"holds {quoted(lock)} from revision {change.revision}, after {before}"
            self.notices.append(Notice(change.time, holder.owner, text))

    def holder(self, lock: bytes, revision: int) -> Claim | None:
        """Return the claim that held a lock at a revision."""
        handovers = self.handovers.get(lock, [])
        passed = bisect_right(handovers, revision, key=lambda each: each.revision)
        return handovers[passed - 1].holder if passed else None


def lock_of(key: bytes, lease: int) -> bytes:
    """Return the name of a lock or election: clients append the lease, in hex or in decimal."""
    name, _, last = key.rpartition(b"/")
    return name if last.lstrip(b"0") in (b"%x" % lease, b"%d" % lease) else key


def key_shape(key: bytes) -> bytes:
    """Return a key without its numbers and ids. It stands for a place in the program."""
    return _VARIABLE.sub(lambda found: b"" if _DIGIT.search(found[0]) else found[0], key)
