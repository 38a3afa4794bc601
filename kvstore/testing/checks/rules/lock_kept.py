"""A process was done with a lock or another leased key, but did not release it in time. It kept
renewing the lease, so the key did not expire either. This can happen after a failed attempt to
delete the key or revoke the lease. It can also happen when a registration or lock request fails,
and the process retries with a new lease.

A key that is kept too long may be ordinary data rather than a lock. So the check only warns if a
plain Put wrote the key, and the key's name does not end in the lease's ID, as a lock's key would.

A strict run also looks for leaked keys by counting the keys whose leases are still being renewed.
The check reports a count that is higher than in the control run, which has no faults. The keys are
counted at the end of the run, and whenever a process has replaced a key and its time to release the
old key is up.

If releasing a key fails, retry until it succeeds, or stop renewing the lease so that it expires.
Also release the key after a failed attempt to register or to take a lock, because the attempt may
have written the key anyway.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, NamedTuple

from kvstore.api.operations import Action, Operation, Txn
from kvstore.cluster.recording.calls import OK, Call
from kvstore.testing.checks import counts
from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.leased_keys import LeasedKey
from kvstore.testing.checks.run import KEYS, RecordedCopy, Run, when
from kvstore.testing.checks.spans import NEVER
from kvstore.text.words import duration, quoted

LEVEL: Final = Level.ERROR


class _Failure(NamedTuple):
    """A failed release or wait, after which the process no longer wants its key."""

    time: int
    call: Call
    is_release: bool


@dataclass(slots=True)
class _Calls:
    """The calls of a process that concern one of its leased keys, oldest first.

    Attributes:
        uses: the calls that showed the process that it holds the key.
        attempts: the calls that asked for the key again, and did not get it.
    """

    releases: list[Call] = field(default_factory=list)
    uses: list[Call] = field(default_factory=list)
    attempts: list[Call] = field(default_factory=list)


def find(run: Run) -> Iterator[Finding]:
    for copy in run.copies:
        own_keys = [each for each in run.leased_keys[copy] if each.binding.lease in copy.renewals]
        if not own_keys:
            continue
        calls = _Index(copy, own_keys).calls
        failed_waits = dict(_failed_waits(copy, own_keys))
        for leased in own_keys:
            releases = (_Failure(c.end, c, True) for c in calls[leased].releases if _kept_key(c))
            failures = [*filter(None, [failed_waits.get(leased)]), *releases]
            findings = (_judge(run, copy, leased, calls[leased], each) for each in failures)
            if finding := next(filter(None, findings), None):
                yield finding
    yield from counts.left_over(run, KEYS)


def _judge(
    run: Run, copy: RecordedCopy, leased: LeasedKey, calls: _Calls, failure: _Failure
) -> Finding | None:
    binding = leased.binding
    due = run.due(copy, failure.time)
    if leased.end <= due or _has_recovered(calls, failure, due):
        return None
    if not run.has_all_events(binding.since.time, due):
        return None
    # Only a renewal after the patience shows that the process is not letting the lease expire.
    renewals = [each for each in copy.renewals[binding.lease] if each[0].ttl]
    late = next((each for each in renewals if due <= each[0].time < leased.end), None)
    last, stream = copy.renewals[binding.lease][-1]
    has_stopped = stream.given_up and last.time < failure.time <= stream.end
    if late is None and (leased.end < NEVER or has_stopped):
        return None
    fault = run.causes.of_call(failure.call, failure.time)
    key = quoted(binding.key)
    waited = bool(failure.call.watches)
    what = f"The release of {key}, which {copy.who} had taken"
    effect = "the key stayed"
    if not leased.was_put or waited:
        effect = "nobody else could get past that key"
    elif not failure.is_release:
        effect = "it was registered twice"
    if not failure.is_release:
        attempt = "registration" if leased.was_put and not waited else "wait"
        what = f"The {attempt} of {copy.who} with the key {key}, which it had written"
    may_be_data = leased.was_put and binding.lock == binding.key
    return Finding(
        level=Level.WARNING if may_be_data else LEVEL,
        who=copy.process.name,
        time=failure.time,
        certain_at=late[0].time if late else NEVER,
        text=f"{what} at revision {binding.since.revision}, failed {when(failure.time, fault)}. It"
        f" still renewed the lease {duration((late[0].time if late else due) - failure.time)}"
        f" later, so {effect}.",
        calls=[failure.call, late[1]] if late else [failure.call],
        keys=[binding.key],
        fault=fault,
    )


def _has_recovered(calls: _Calls, failure: _Failure, due: int) -> bool:
    releases, uses, attempts = (
        [call for call in each if failure.time <= call.start <= due and call is not failure.call]
        for each in (calls.releases, calls.uses, calls.attempts)
    )
    # After a single attempt, a process may have recognized its own key. Retries mean it waits.
    adopts = len(attempts) == 1 and any(op.pairs for op in attempts[0].operations())
    return bool(releases or uses) or adopts


def _kept_key(release: Call) -> bool:
    """Return whether a release had no effect. If only its response was lost, the key is gone."""
    return release.failed and not release.read_at


class _Index:
    def __init__(self, copy: RecordedCopy, own_keys: list[LeasedKey]) -> None:
        self.calls: dict[LeasedKey, _Calls] = defaultdict(_Calls)
        self._of_key: dict[bytes, list[LeasedKey]] = defaultdict(list)
        self._of_lease: dict[int, list[LeasedKey]] = defaultdict(list)
        for leased in own_keys:
            self._of_key[leased.binding.key].append(leased)
            self._of_lease[leased.binding.lease].append(leased)
        for call in copy.calls:
            self._on_call(call)

    def _on_call(self, call: Call) -> None:
        if call.method == "LeaseRevoke":
            for leased in self._of_lease.get(call.lease, ()):
                self.calls[leased].releases.append(call)
        for compare in call.compares() if _succeeded(call) else ():
            if fence := self._current(compare.span.key, call):
                self.calls[fence].uses.append(call)
        for operation in call.operations(all_branches=True):
            self._on_operation(call, operation)

    def _on_operation(self, call: Call, operation: Operation) -> None:
        key = operation.key
        if operation.action is Action.ACQUIRE:
            key = b"%s/%x" % (key, operation.lease)  # as the server's lock service names it
        if (leased := self._current(key, call)) is None:
            return
        calls = self.calls[leased]
        if operation.action is Action.DELETE:
            # A Txn that took its other branch has not tried to release this key.
            if not call.answered or operation in call.operations():
                calls.releases.append(call)
        elif operation.lease == leased.binding.lease:
            # A key that is named after the lease is the caller's own, so the caller reuses it.
            holds_key = key != leased.binding.lock or operation in call.operations()
            (calls.uses if holds_key and call.answered else calls.attempts).append(call)

    def _current(self, key: bytes, call: Call) -> LeasedKey | None:
        same_key = self._of_key.get(key, [])
        index = bisect_right(same_key, call.start, key=lambda each: each.start)
        return same_key[index - 1] if index and call.start < same_key[index - 1].end else None


def _succeeded(call: Call) -> bool:
    return call.code == OK and isinstance(call.request, Txn) and bool(call.request.succeeded)


def _failed_waits(
    copy: RecordedCopy, own_keys: list[LeasedKey]
) -> Iterator[tuple[LeasedKey, _Failure]]:
    """Yield the waiter keys that a process left in a lock's queue when it queued again."""
    queues: dict[bytes, list[LeasedKey]] = defaultdict(list)
    for leased in own_keys:
        queues[leased.binding.lock].append(leased)
    for lock, waiters in queues.items():
        for old, new in pairwise(waiters):
            if old.end > new.start and (failure := _last_wait(copy, lock, old, new.start)):
                yield old, failure


def _last_wait(copy: RecordedCopy, lock: bytes, waiter: LeasedKey, until: int) -> _Failure | None:
    """Return the failure that ended a lock wait. None suggests that another thread queued anew."""
    low, high = (
        bisect_right(copy.watches, time, key=lambda each: each[0].start)
        for time in (waiter.call.start if waiter.call else waiter.start, until)
    )
    watches = [each for each in copy.watches[low:high] if each[0].span.key.startswith(lock)]
    if not watches:
        failed = waiter.call is not None and waiter.call.failed
        return _Failure(waiter.call.end, waiter.call, False) if failed and waiter.call else None
    watch, stream = watches[-1]
    is_lost = watch.broken and watch.end <= until and watch.start < waiter.held_from
    return _Failure(watch.end, stream, False) if is_lost else None
