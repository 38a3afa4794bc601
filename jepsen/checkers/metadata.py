"""Check that reads of leases, users, roles, members and alarms are fresh.

Workload ``metadata``. An item has a path, such as ``user/ann``, or ``user/ann/root`` for a role of
that user. It is created at most once, so it is first absent, then present, then gone for good. A
read must agree with every write and every read that ended before it began.

    f            key       value                             result
    create       an item   its TTL in seconds, 0 for none    all items that it created
    delete       an item
    read         a path    the RPC                           the items at the path or right below it
    local_read   as read, but not checked (see `excuses`)
    auth_status                                              the revision of users and roles
    alarm

An item ends with its parent. Faults add and remove members, so those may come and go at any time,
but only once. Every alarm refuses writes, so none is raised, and the header's revision is checked.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from jepsen.checkers.leases import NS_PER_S
from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

METADATA: Final = "metadata"
MEMBER: Final = "member"
LOCAL_READ: Final = "local_read"

MISSING: Final = "item is missing"
CAME_BACK: Final = "item came back"
NEVER_CREATED: Final = "item was never created"
STALE_REVISION: Final = "stale revision"


def check_metadata(ops: Iterable[Op]) -> Verdict:
    possible = [op for op in ops if op.workload == METADATA and op.outcome is not Outcome.FAIL]
    answered = [op for op in possible if op.outcome is Outcome.OK]
    findings = Findings()
    items = _Items(possible)
    for op, ended in _in_real_time(answered):
        if ended:
            items.learn(op)
        elif op.f == "read":
            findings += items.check(op)
    findings += _auth_status_is_fresh(answered)
    findings += _alarms_are_fresh(answered)
    if not findings and not any(op.f == "read" for op in answered):
        return Verdict(METADATA, Validity.UNKNOWN, len(answered), note="no read succeeded")
    return findings.verdict(METADATA, len(answered))


def _in_real_time(ops: Sequence[Op]) -> list[tuple[Op, bool]]:
    """Return (op, False) for each start and (op, True) for each end, by time, starts first."""
    events = [(op, ended) for ended in (False, True) for op in ops]
    return sorted(events, key=lambda event: event[0].end if event[1] else event[0].start)


def _parent(item: str) -> str:
    return item.rpartition("/")[0]


class _Items:
    """Tracks which items the completed operations have proved to be present or gone."""

    def __init__(self, possible: Iterable[Op]) -> None:
        self._earliest_start: dict[str, int] = {}
        self._earliest_end = defaultdict[str, float](lambda: math.inf, {MEMBER: 0})
        self._present: dict[str, dict[str, Op]] = defaultdict(dict)
        """Path -> each item that a read of it covers -> the first operation that showed it."""
        self._gone: dict[str, list[Op]] = {}
        """Item -> the two operations that showed it present, and then absent."""
        for op in possible:
            if op.f == "create":
                self._earliest_start.update(dict.fromkeys(op.result or [op.key], op.start))
            if op.f == "delete" or (op.f == "create" and op.value):
                end = op.start + (op.value or 0) * NS_PER_S
                self._earliest_end[op.key] = min(self._earliest_end[op.key], end)

    def learn(self, op: Op) -> None:
        """Record what a completed operation proves."""
        if op.f in ("read", "delete"):
            for item, proof in self._left_out(op):
                self._gone[item] = [proof, op]
                del self._present[item][item], self._present[_parent(item)][item]
        if op.f in ("read", "create"):
            for item in op.result:
                if item not in self._gone:
                    self._present[item].setdefault(item, op)
                    self._present[_parent(item)].setdefault(item, op)

    def check(self, read: Op) -> Iterator[Finding]:
        """Check a read against everything that was known when it started."""
        for item, proof in self._left_out(read):
            if not self._may_have_ended(item, read):
                text = f"{read.value} left out {item}, which existed throughout the call"
                yield Finding(MISSING, text, [proof, read])
        for item in read.result:
            if item in self._gone and self._may_have_ended(item, self._gone[item][-1]):
                text = f"{read.value} showed {item}, which was gone before the call began"
                yield Finding(CAME_BACK, text, [*self._gone[item], read], cycle=read.key == MEMBER)
            elif read.key != MEMBER and read.end < self._earliest_start.get(item, math.inf):
                text = f"{read.value} showed {item}, which nobody had created"
                yield Finding(NEVER_CREATED, text, [read])

    def _left_out(self, op: Op) -> list[tuple[str, Op]]:
        """Return the items that existed before the operation, and that it reports absent."""
        shown = set(op.result or ())
        known = self._present[op.key].items()
        return [(item, seen) for item, seen in known if seen.end < op.start and item not in shown]

    def _may_have_ended(self, item: str, by: Op) -> bool:
        return min(self._earliest_end[item], self._earliest_end[_parent(item)]) <= by.end


def _auth_status_is_fresh(ops: Sequence[Op]) -> Iterator[Finding]:
    """Check that the auth revision never drops, and rises with each auth change (AUT-21)."""
    floor = 0
    proof = list[Op]()
    floor_at_start: dict[int, int] = {}
    for op, ended in _in_real_time([op for op in ops if op.f == "auth_status" or _sets_auth(op)]):
        if ended:
            reached = floor_at_start.pop(id(op)) + 1 if _sets_auth(op) else op.result
            if reached > floor:
                floor = reached
                proof = [op]
        elif _sets_auth(op):
            floor_at_start[id(op)] = floor
        elif op.result < floor:
            text = f"AuthStatus answered revision {op.result}, but users and roles were at {floor}"
            yield Finding(STALE_REVISION, text, [*proof, op])


def _sets_auth(op: Op) -> bool:
    return op.f in ("create", "delete") and op.key.startswith(("user/", "role/"))


def _alarms_are_fresh(ops: Sequence[Op]) -> Iterator[Finding]:
    """Check that Alarm, which goes through the log, never returns a stale revision (MNT-05)."""
    newest: Op | None = None
    for op, ended in _in_real_time([op for op in ops if op.revision]):
        if ended and (newest is None or op.revision > newest.revision):
            newest = op
        elif not ended and op.f == "alarm" and newest and op.revision < newest.revision:
            text = f"Alarm answered at revision {op.revision}, after {newest.revision} was known"
            yield Finding(STALE_REVISION, text, [newest, op])
