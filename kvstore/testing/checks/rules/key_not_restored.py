"""A key went with a lease that its process was renewing, and the process learned that. Within the
patience nobody wrote the key again, and the process neither gave it up nor tried to write a leased
key like it. It is only a warning if the process was never told, if the key was a place in the queue
of a lock, or if the process has given such keys up before, as it would a claim on a job.

When a renewal finds that the lease has ended, grant a new one and write the key again. With our
client, `register` does that.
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
from kvstore.testing.recording.calls import Action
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
        expired = [each for each in run.leased_keys[life] if each.last and each.last.expired]
        if renewed := [
            each for each in expired if each.claim.lease in life.renewals and each.end <= life.end
        ]:
            attempts = _Attempts(run, life)
            yield from filter(None, (_judge(run, life, attempts, each) for each in renewed))


def _judge(run: Run, life: Life, attempts: _Attempts, leased: LeasedKey) -> Finding | None:
    assert leased.last is not None
    claim, gone, written = leased.claim, leased.last.change, leased.call
    told = life.told_of_end(claim.lease)
    since = gone.time if told == NEVER else max(gone.time, told)
    due, fault = run.due(life, since), run.causes.of_expiry(life.process, gone.time)
    answered = min(leased.rewritten, attempts.answer(claim, gone.time)) <= due
    meant = _let_expire(run, life, claim, gone.time, fault)
    if answered or meant or not run.has_all_events(gone.time, due):
        return None
    # A lock is rightly left alone by a process that has lost it, and so is a claim on a job.
    is_lock = claim.lock != claim.key and not (written and written.method == "Put")
    is_temporary = is_lock or attempts.has_given_up_one_like(leased)
    # A process that stopped renewing just before the end may have meant it. A next renewal tells.
    may_know = told < NEVER or life.end < due
    return Finding(
        level=Level.ERROR if may_know and not is_temporary else Level.WARNING,
        who=life.process.name,
        time=gone.time,
        certain_at=due,
        text=f"The key {quoted(claim.key)} of {life.who} went with its lease at revision"
        f" {gone.revision}, {when(gone.time, fault)}. In the next {duration(due - gone.time)} it"
        " did not try to write the key again.",
        calls=list(filter(None, [written, life.renewals[claim.lease][-1][1]])),
        keys=[claim.key],
        fault=fault,
    )


def _let_expire(run: Run, life: Life, claim: Claim, gone: int, fault: Fault | None) -> bool:
    """Return whether the process stopped renewing while nothing hindered it."""
    last, stream = life.renewals[claim.lease][-1]
    frozen = fault is not None and run.recording.reach[fault.name] is Reach.PROCESSES
    ran_out = bool(last.ttl) and gone > last.time + (last.ttl or 0) * NS_PER_S - _EARLY_NS
    return ran_out and not stream.failed and not frozen


class _Attempts:
    """A process's attempts to give keys up, and to write each shape of key under a lease."""

    def __init__(self, run: Run, life: Life) -> None:
        self._life = life
        self._revoked = {c.lease: c.start for c in life.calls[::-1] if c.method == "LeaseRevoke"}
        self._deleted: dict[bytes, list[int]] = defaultdict(list)
        self._written: dict[bytes, list[int]] = defaultdict(list)
        for call in sorted(life.calls, key=lambda call: call.end):
            for each in call.operations(all_branches=True):
                if each.action is Action.DELETE:
                    self._deleted[each.key].append(call.end)
                elif each.lease:  # no-recovery judges the attempts with an ended lease
                    key = each.key + b"/" * (each.action is Action.ACQUIRE)
                    self._written[key_shape(key)].append(call.end)
        released = (
            each for each in reversed(run.leased_keys[life]) if each.last and not each.last.expired
        )
        self._given_up = {leased.shape: leased.end for leased in released}

    def answer(self, claim: Claim, gone: int) -> int:
        """Return when it gave the claim up or went on to another, perhaps before its end."""
        stopped = max(claim.since.time, min(gone, self._life.renewals[claim.lease][-1][0].time))
        return min(
            _next(self._written[key_shape(claim.key)], stopped + _TOGETHER_NS),
            _next(self._deleted[claim.key], claim.since.time),
            self._revoked.get(claim.lease, NEVER),
        )

    def has_given_up_one_like(self, leased: LeasedKey) -> bool:
        return self._given_up.get(leased.shape, NEVER) < leased.start


def _next(times: list[int], after: int) -> int:
    at = bisect_right(times, after)
    return times[at] if at < len(times) else NEVER
