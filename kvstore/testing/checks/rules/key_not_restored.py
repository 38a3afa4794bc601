"""A key went with a lease that its process was renewing. Within the patience nobody wrote the key
again, and the process neither deleted it nor wrote another leased key like it.

It is an error if the process was told, and the key is meant to stay, as a registration is. It is a
warning if the key may be a lock or a claim on a job: a place in a queue, or like one that the
process has released before, or if it was written under a lock that is lost too. So it is if the
process took the key by a Txn or has revoked the ended lease, unless it goes on with a new lease.

When a renewal finds that the lease has ended, grant a new one and write the key again, and repeat
both until they succeed. With our client, `register` does that for a key that is not a lock.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.leased_keys import LeasedKey
from kvstore.testing.checks.run import Life, Run, when
from kvstore.testing.checks.spans import NEVER
from kvstore.testing.recording.calls import READS, Action, Call, Operation
from kvstore.testing.recording.key_history import Claim, key_shape
from kvstore.testing.recording.records import NS_PER_S, Fault
from kvstore.testing.recording.run import Reach
from kvstore.text.words import duration, quoted

LEVEL: Final = Level.ERROR
_EARLY_NS: Final = NS_PER_S // 2
"""A lease may seem to end this much before its TTL, since a renewal is timed when it is sent."""
_TOGETHER_NS: Final = NS_PER_S // 100
"""A write this soon after a renewal was sent with it, and is not an answer to the lease's end."""


def find(run: Run) -> Iterator[Finding]:
    for life in run.lives:
        expired = (each for each in run.leased_keys[life] if each.last and each.last.expired)
        in_time = (each for each in expired if each.end <= life.end)
        if renewed := [each for each in in_time if each.claim.lease in life.renewals]:
            attempts = _Attempts(run, life)
            yield from filter(None, (_judge(run, life, attempts, each) for each in renewed))


def _judge(run: Run, life: Life, attempts: _Attempts, leased: LeasedKey) -> Finding | None:
    assert leased.last is not None
    claim, gone = leased.claim, leased.last.change
    told = life.told_of_end(claim.lease)
    # Clients renew a lease after at most half of its TTL, and cannot know of its end before that.
    last = life.renewals[claim.lease][-1][0]
    could_know = last.time + (last.ttl or 0) * NS_PER_S // 2
    since = max(gone.time, could_know if told == NEVER else told)
    due, fault = run.due(life, since), run.causes.of_expiry(life.process, gone.time)
    answered = min(leased.rewritten, attempts.answer(claim, gone.time)) <= due
    # A revocation before it knew shows that it was done with the key. A later one only cleans up.
    meant = attempts.revoked(claim) < told or _let_expire(run, life, claim, gone.time, fault)
    if answered or meant or not run.has_all_events(gone.time, due):
        return None
    if (level := _level(life, attempts, leased, due)) is None:
        return None
    return Finding(
        level=level,
        who=life.process.name,
        time=gone.time,
        certain_at=due,
        text=f"The key {quoted(claim.key)} of {life.who} went with its lease at revision"
        f" {gone.revision}, {when(gone.time, fault)}. In the next {duration(due - gone.time)} it"
        " did not write the key again.",
        calls=list(filter(None, [leased.call, life.renewals[claim.lease][-1][1]])),
        keys=[claim.key],
        fault=fault,
    )


def _level(life: Life, attempts: _Attempts, leased: LeasedKey, due: int) -> Level | None:
    """A lock or a claim on a job is rightly left alone by a process that has lost it."""
    claim = leased.claim
    is_exclusive = not leased.was_put
    is_temporary = (
        attempts.is_place(leased)
        or attempts.has_released_one_like(leased)
        or attempts.went_with_a_lock(leased, due)
    )
    has_cleaned_up = attempts.revoked(claim) <= due
    if not is_temporary:
        # A process that was never told may have stopped renewing on purpose, just before the end.
        knows = life.told_of_end(claim.lease) < NEVER
        is_registration = not is_exclusive and not has_cleaned_up
        goes_on = is_registration or attempts.has_new_lease(leased, due)
        if (knows and goes_on) or life.end < due:  # until it is due, both may yet come true
            return Level.ERROR
    return None if has_cleaned_up and (is_temporary or is_exclusive) else Level.WARNING


def _let_expire(run: Run, life: Life, claim: Claim, gone: int, fault: Fault | None) -> bool:
    """Return whether the process stopped renewing while nothing hindered it."""
    last, stream = life.renewals[claim.lease][-1]
    frozen = fault is not None and run.recording.reach[fault.name] is Reach.PROCESSES
    ran_out = bool(last.ttl) and gone > last.time + (last.ttl or 0) * NS_PER_S - _EARLY_NS
    return ran_out and not stream.failed and not frozen


class _Attempts:
    """A process's attempts to give keys up, and to write each shape of key under a lease."""

    def __init__(self, run: Run, life: Life) -> None:
        self._life, self._own_keys = life, run.leased_keys[life]
        self._revoked = {c.lease: c.start for c in life.calls[::-1] if c.method == "LeaseRevoke"}
        self._deleted: dict[bytes, list[tuple[int, bytes]]] = defaultdict(list)
        self._written: dict[bytes, list[tuple[int, bytes]]] = defaultdict(list)
        self._new_in_folder: dict[bytes, list[tuple[int, bytes]]] = defaultdict(list)
        self._keys: set[bytes] = set()
        self._listed: set[bytes] = set()
        self._used_leases = {lease for call in life.calls for lease in call.leases()}
        for call in sorted(life.calls, key=lambda call: call.end):
            for operation in call.operations(all_branches=True):
                self._on_operation(call, operation)
        self._first_release: dict[bytes, int] = {}
        self._lost_together: dict[int, set[bytes]] = defaultdict(set)
        for leased in run.leased_keys[life]:
            if leased.last and leased.last.expired:
                self._lost_together[leased.claim.lease].add(leased.claim.key)
            elif leased.last:
                self._first_release.setdefault(leased.shape, leased.end)

    def _on_operation(self, call: Call, operation: Operation) -> None:
        key = operation.key + b"/" * (operation.action is Action.ACQUIRE)
        # A write that has failed must be repeated. If it was rejected, no-recovery judges that.
        is_done = not call.failed or call.rejected or call.revision
        if operation.action in READS and operation.end:
            self._listed.add(key.removesuffix(b"/"))
        elif operation.action is Action.DELETE:
            self._deleted[key].append((call.end, key))
        elif operation.lease and is_done:
            self._written[key_shape(key)].append((call.end, key))
            if key not in self._keys:
                self._keys.add(key)
                self._new_in_folder[_folder(key)].append((call.end, key))

    def answer(self, claim: Claim, gone: int) -> int:
        """Return when it deleted the key or went on to another, perhaps before its end."""
        stopped = max(claim.since.time, min(gone, self._life.renewals[claim.lease][-1][0].time))
        writes = _after(self._written[key_shape(claim.key)], stopped + _TOGETHER_NS)
        # To restore one key of a lease does not restore the others.
        siblings = self._lost_together[claim.lease]
        own = (time for time, key in writes if key == claim.key or key not in siblings)
        deletions = (time for time, _ in _after(self._deleted[claim.key], claim.since.time))
        # A service may draw a new name for each registration, which need not have a digit.
        names = (time for time, _ in _after(self._new_in_folder[_folder(claim.key)], gone))
        return min(next(each, NEVER) for each in (own, deletions, names))

    def is_place(self, leased: LeasedKey) -> bool:
        """A service may name its key after its lease too, but does not look who is ahead of it."""
        lock = leased.claim.lock
        return lock != leased.claim.key and (not leased.was_put or lock in self._listed)

    def went_with_a_lock(self, leased: LeasedKey, due: int) -> bool:
        """Return whether it was written under a lock which has ended, and is not held again."""
        locks = [each for each in self._own_keys if not each.was_put or self.is_place(each)]
        held = {each.shape for each in locks if each.held_from <= due < each.end}
        return any(
            each.held_from < leased.start < each.end <= due and each.shape not in held
            for each in locks
        )

    def revoked(self, claim: Claim) -> int:
        return self._revoked.get(claim.lease, NEVER)

    def has_released_one_like(self, leased: LeasedKey) -> bool:
        return self._first_release.get(leased.shape, NEVER) < leased.start

    def has_new_lease(self, lost: LeasedKey, due: int) -> bool:
        """Return whether it got a lease after a key's end which it has renewed, and still has.

        If the key may be a lock, only an unused lease counts. Others may serve a registration.
        """
        life = self._life
        new = {lease for lease, grant in life.grants.items() if lost.end < grant.time <= due}
        if not lost.was_put:
            new -= self._used_leases
        renewed = (each for each in new if each in life.renewals)
        first_used = (each for each in renewed if life.renewals[each][0][0].time > lost.end)
        return any(self._revoked.get(each, NEVER) > due for each in first_used)


def _folder(key: bytes) -> bytes:
    return key.rpartition(b"/")[0]


def _after(writes: list[tuple[int, bytes]], time: int) -> Iterator[tuple[int, bytes]]:
    first = bisect_right(writes, time, key=lambda each: each[0])
    return map(writes.__getitem__, range(first, len(writes)))
