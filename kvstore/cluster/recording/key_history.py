"""Joins the store's events with a program's calls: who wrote each key, and who held each lock.

The events say what happened, and the revision in a call's response says who did it. A leased key
that no call deleted was deleted when its lease ended.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final, NamedTuple

from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.run import Change, Process
from kvstore.cluster.recording.unanswered import (
    Senders,
    Sent,
    UnansweredWrite,
    has_lost_success,
    is_unanswered,
)
from kvstore.text.words import quoted

UNKNOWN: Final = "(unknown)"


@dataclass(frozen=True, slots=True)
class LeaseBinding:
    """The attachment of a key to one lease.

    Attributes:
        lock: the name of its lock or election, or else the key itself.
        since: the event that attached the key.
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
        call: the call that made the event, if that is known.
        ended: the lease binding that the event ended, if any.
        expired: that binding ended with its lease, which no process had revoked.
    """

    change: Change
    writer: str
    call: Call | None = None
    ended: LeaseBinding | None = None
    expired: bool = False


class Handover(NamedTuple):
    """A change of a lock's holder at a revision. `holder` is None if the lock became free."""

    revision: int
    holder: LeaseBinding | None


@dataclass(frozen=True, slots=True)
class Notice:
    """An event for the report that no single call shows, such as a lease's expiry."""

    time: int
    who: str
    text: str


class KeyHistory:
    """The versions of all keys.

    Attributes:
        in_order: the versions of all keys together.
        bindings: the leased keys at the end.
        handovers: each lock's changes of holder. The oldest leased key holds the lock.
        holders: for the report: when each lock changed hands, and to whom ("" for nobody).
        users: the processes that have had a key of each lock.
        notices: ends of leases and changes of a lock's holder, in order.
        unanswered: the writes that were applied although their callers got no response, in order.
    """

    def __init__(self, processes: Sequence[Process], changes: Iterable[Change]) -> None:
        self.versions: dict[bytes, list[Version]] = defaultdict(list)
        self.in_order: list[Version] = []
        self.bindings: dict[bytes, LeaseBinding] = {}
        self.handovers: dict[bytes, list[Handover]] = defaultdict(list)
        self.holders: dict[bytes, list[tuple[int, str]]] = defaultdict(list)
        self.users: dict[bytes, set[str]] = defaultdict(set)
        self.notices: list[Notice] = []
        self.unanswered: list[UnansweredWrite] = []
        self._writers: dict[int, tuple[str, Call]] = {}
        self._owners: dict[int, str] = {}
        self._revokes: dict[int, tuple[str, int]] = {}
        self._senders = Senders(processes)
        for process in processes:
            for call in process.calls:
                self._on_call(process.name, call)
        self._queues: dict[bytes, dict[bytes, LeaseBinding]] = defaultdict(dict)
        self._last_holders: dict[bytes, str] = {}
        for _, group in groupby(changes, lambda change: change.revision):
            self._on_revision(list(group))

    def _on_call(self, who: str, call: Call) -> None:
        if call.revision:
            self._writers.setdefault(call.revision, (who, call))
        if call.method == "LeaseGrant" and call.lease:
            self._owners[call.lease] = who
        elif call.method == "LeaseRevoke" and not call.refused:
            self._revokes.setdefault(call.lease, (who, call.start))

    def _on_revision(self, changes: list[Change]) -> None:
        first = changes[0]
        expired = False
        known_writer = self._writers.get(first.revision)
        lease = 0 if known_writer else self._ended_lease(changes)
        senders = [Sent(*known_writer)] if known_writer else self._senders.of(changes, lease)
        if senders:
            self._attribute(senders, changes, may_be_expiry=bool(lease))
        in_flight = [each for each in senders if _is_on_keys(each.call)]
        is_certain = not lease and len({each.who for each in in_flight}) == 1
        writer, call = known_writer or (in_flight[-1] if is_certain else ("", None))
        writer = writer or self._owners.get(first.lease, "")
        binding = self.bindings.get(first.key)
        writer_text = writer or UNKNOWN
        if not writer and binding and first.value is None and not in_flight:
            writer_text, expired = self._end_lease(binding, changes)
        locks: dict[bytes, None] = {}
        for change in changes:
            version = Version(change, writer_text, call, None, expired)
            self.versions[change.key].append(version)
            self.in_order.append(version)
            if change.lease or change.key in self.bindings:
                self._apply(version, writer, locks)
        for lock in locks:
            self._note_holder(lock, first)

    def _ended_lease(self, changes: list[Change]) -> int:
        """Return the lease whose end would have made these events, or 0."""
        bindings = (self.bindings.get(each.key) if each.value is None else None for each in changes)
        leases = {binding.lease if binding else 0 for binding in bindings}
        return leases.pop() if len(leases) == 1 else 0

    def _attribute(
        self, senders: list[Sent], changes: list[Change], *, may_be_expiry: bool
    ) -> None:
        """Attribute a revision to its last possible sender, and record a missing response."""
        who, call = senders[-1]
        if call.revision and not is_unanswered(call):
            return
        # After a rollback, other calls make the same revisions again.
        is_cause = call.start <= changes[0].time and self._senders.attribute(call)
        if not is_cause or not is_unanswered(call):
            return
        replaced = (own[-1] for each in changes if (own := self.versions.get(each.key)))
        newer = (each.change for each in replaced if each.call and each.call.start >= call.end)
        write = UnansweredWrite(
            who=who,
            call=call,
            changes=changes,
            time=self._senders.first_seen(call, changes[0]),
            rivals=sum(is_unanswered(each.call) for each in senders[:-1]),
            may_be_expiry=may_be_expiry and not has_lost_success(call),
            overwritten=next(newer, None),
        )
        # Skip a cancelled wait for a lock: its client expects that its key was written.
        if call.failed or write.late_ns:
            self.unanswered.append(write)

    def _end_lease(self, binding: LeaseBinding, changes: list[Change]) -> tuple[str, bool]:
        """Return a description of why a lease ended, and whether it expired."""
        first = changes[0]
        revoker, revoked_at = self._revokes.get(binding.lease, ("", first.time + 1))
        if revoked_at <= first.time:
            return f"{revoker}, by revoking lease {binding.lease:x}", False
        more = f" and {len(changes) - 1:,} more" if changes[1:] else ""
        text = f"its lease {binding.lease:x} has expired, which deletes {quoted(first.key)}{more}"
        self.notices.append(
            Notice(first.time, binding.owner, f"{text} at revision {first.revision}")
        )
        return f"the expiry of lease {binding.lease:x}", True

    def _apply(self, version: Version, writer: str, changed_locks: dict[bytes, None]) -> None:
        change = version.change
        key = change.key
        lease = change.lease
        old = self.bindings.get(change.key)
        if old is not None and old.lease == lease:
            return
        if old is not None:
            del self.bindings[key], self._queues[old.lock][key]
            version.ended = old
            changed_locks[old.lock] = None
        if lease:
            lock = lock_of(key, lease)
            owner = writer or UNKNOWN
            self.bindings[key] = self._queues[lock][key] = LeaseBinding(
                key, lease, owner, lock, change
            )
            self.users[lock].add(owner)
            changed_locks[lock] = None

    def _note_holder(self, lock: bytes, change: Change) -> None:
        holder = next(iter(self._queues[lock].values()), None)
        handovers = self.handovers[lock]
        if not handovers or handovers[-1].holder is not holder:
            handovers.append(Handover(change.revision, holder))
            self.holders[lock].append((change.time, holder.owner if holder else ""))
        if holder is None:
            del self._queues[lock]
            return
        before = self._last_holders.get(lock, holder.owner)
        self._last_holders[lock] = holder.owner
        if before != holder.owner:
            text = f"holds {quoted(lock)} from revision {change.revision}, after {before}"
            self.notices.append(Notice(change.time, holder.owner, text))

    def holder(self, lock: bytes, revision: int) -> LeaseBinding | None:
        """Return the binding that held a lock at a revision."""
        handovers = self.handovers.get(lock, [])
        index = bisect_right(handovers, revision, key=lambda each: each.revision)
        return handovers[index - 1].holder if index else None


def _is_on_keys(call: Call) -> bool:
    """Return whether a call names its keys. Other calls are matched by their lease."""
    return call.method not in ("LeaseRevoke", "Lock", "Campaign")


def lock_of(key: bytes, lease: int) -> bytes:
    """Return a key's lock or election name, by removing a lease id suffix in hex or decimal."""
    name, _, last = key.rpartition(b"/")
    return name if last.lstrip(b"0") in (b"%x" % lease, b"%d" % lease) else key
