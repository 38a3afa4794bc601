"""Joins the store's events with a program's calls: who wrote each key, and who held each lock.

The events say what happened, and the revision in a call's response says who did it. A leased key
that goes without such a call went with its lease.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final

from kvstore.testing.report.program_run import Call, Change, Process
from kvstore.testing.report.words import duration, quoted

UNKNOWN: Final = "(unknown)"
_DELETES: Final = ("DeleteRange", "Unlock", "Resign")
_IN_FLIGHT_NS: Final = 10_000_000_000
"""How long after its client has given up a request may still be applied."""


@dataclass(frozen=True, slots=True)
class Version:
    """One event of a key, and who caused it."""

    change: Change
    writer: str


@dataclass(frozen=True, slots=True)
class Notice:
    """Something that no single call shows. `late` marks a write after its writer's lease."""

    time: int
    who: str
    text: str
    keys: tuple[bytes, ...]
    late: bool = False


@dataclass(frozen=True, slots=True)
class _Held:
    key: bytes
    lease: int
    owner: str


class KeyHistory:
    """The versions of all keys.

    Attributes:
        notices: ends of leases, changes of a lock's holder, and late writes, in order.
    """

    def __init__(self, processes: Sequence[Process], changes: Iterable[Change]) -> None:
        self.versions: dict[bytes, list[Version]] = defaultdict(list)
        self.notices: list[Notice] = []
        calls = [(p.name, call) for p in processes for call in p.calls]
        self._writers = {call.revision: who for who, call in calls if call.revision}
        leases = [(who, call) for who, call in calls if call.lease]
        self._owners = {call.lease: who for who, call in leases if call.method == "LeaseGrant"}
        self._revokes = {
            call.lease: (who, call.start)
            for who, call in reversed(leases)
            if call.method == "LeaseRevoke" and not _was_refused(call)
        }
        self._unanswered = [(who, call) for who, call in calls if _may_have_written(call)]
        self._exits = {p.name: [end.time for end in p.exits] for p in processes}
        self._leased: dict[bytes, _Held] = {}
        self._queues: dict[bytes, dict[bytes, _Held]] = defaultdict(dict)
        """The leased keys of each lock, oldest first. Any other leased key is a lock by itself."""
        self._holders: dict[bytes, str] = {}
        self._lost: dict[str, tuple[_Held, Change]] = {}
        """Each process's last expired claim. It is dropped at the process's next write."""
        for _, group in groupby(changes, lambda change: change.revision):
            self._on_revision(list(group))

    def _on_revision(self, changes: list[Change]) -> None:
        first = changes[0]
        writer = self._writers.get(first.revision) or self._owners.get(first.lease, "")
        writer, held = writer or self._sender(first), self._leased.get(first.key)
        if not writer and held and first.value is None and not self._perhaps_deleted(first):
            writer = self._end_lease(held, changes)
        elif writer in self._lost:
            self._check_write(writer, changes)
        names = {}
        for change in changes:
            self.versions[change.key].append(Version(change, writer or UNKNOWN))
            names.update(dict.fromkeys(self._apply(change, writer)))
        for name in names:
            self._note_holder(name, first)

    def _in_flight(self, change: Change) -> Iterator[tuple[str, Call]]:
        for who, call in self._unanswered:
            if call.start <= change.time <= call.end + _IN_FLIGHT_NS:
                yield who, call

    def _sender(self, change: Change) -> str:
        """Return who has sent this very put without getting an answer, if only one process has."""
        if change.value is None:
            return ""
        put = f"{quoted(change.key)} = {change.value}"
        senders = {who for who, call in self._in_flight(change) if put in call.asked}
        return senders.pop() if len(senders) == 1 else ""

    def _perhaps_deleted(self, change: Change) -> bool:
        return any(
            call.key == change.key and (call.method in _DELETES or "delete " in call.asked)
            for _, call in self._in_flight(change)
        )

    def _end_lease(self, held: _Held, changes: list[Change]) -> str:
        first = changes[0]
        revoker, since = self._revokes.get(held.lease, ("", first.time + 1))
        if since <= first.time:
            return f"{revoker}, by revoking lease {held.lease:x}"
        more = f" and {len(changes) - 1:,} more" if changes[1:] else ""
        text = f"its lease {held.lease:x} has expired, which deletes {quoted(first.key)}{more}"
        text += f" at revision {first.revision}"
        self.notices.append(Notice(first.time, held.owner, text, (first.key,)))
        for change in changes:
            lost = self._leased.get(change.key)
            if lost is not None and next(iter(self._queues[_lock(lost)])) == lost.key:
                self._lost[lost.owner] = (lost, change)
        return f"the expiry of lease {held.lease:x}"

    def _check_write(self, writer: str, changes: list[Change]) -> None:
        (held, ended), first = self._lost.pop(writer), changes[0]
        restarted = any(ended.time <= at <= first.time for at in self._exits.get(writer, ()))
        if restarted or any(change.lease for change in changes):
            return
        verb = "deleted" if first.value is None else "wrote"
        text = (
            f"{verb} {quoted(first.key)} at revision {first.revision},"
            f" {duration(first.time - ended.time)} after its lease on {quoted(held.key)} had ended"
        )
        if (successor := self._holders.get(_lock(held), writer)) != writer:
            text += f" and {successor} had taken over"
        keys = (*(change.key for change in changes), held.key)
        self.notices.append(Notice(first.time, writer, text, keys, late=True))

    def _apply(self, change: Change, writer: str) -> Iterator[bytes]:
        """Update the queues, and yield the names of the locks that have changed."""
        old = self._leased.get(change.key)
        if old is not None and old.lease == change.lease:
            return
        if old is not None:
            del self._leased[change.key], self._queues[_lock(old)][change.key]
            yield _lock(old)
        if change.lease:
            owner = writer or self._owners.get(change.lease, UNKNOWN)
            new = self._leased[change.key] = _Held(change.key, change.lease, owner)
            self._queues[_lock(new)][change.key] = new
            yield _lock(new)

    def _note_holder(self, name: bytes, change: Change) -> None:
        held = next(iter(self._queues[name].values()), None)
        if held is None:
            del self._queues[name]
            return
        before, self._holders[name] = self._holders.get(name, held.owner), held.owner
        if before != held.owner:
            text = f"holds {quoted(name)} from revision {change.revision}, after {before}"
            self.notices.append(Notice(change.time, held.owner, text, (held.key,)))


def _lock(held: _Held) -> bytes:
    """Return the name of a lock or election: etcd's clients append the lease to it."""
    name, _, last = held.key.rpartition(b"/")
    return name if last.lstrip(b"0") == b"%x" % held.lease else held.key


def _was_refused(call: Call) -> bool:
    return call.fault == "fail" or call.code in ("NOT_FOUND", "RESOURCE_EXHAUSTED")


def _may_have_written(call: Call) -> bool:
    writes = call.method in ("Put", "Txn", *_DELETES)
    return writes and call.code != "OK" and not call.revision and not _was_refused(call)
