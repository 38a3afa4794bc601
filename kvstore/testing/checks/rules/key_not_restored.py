"""A process lost a key when its lease expired, and did not bring the key back. For example, a
service stays out of a registry after an outage. The check applies only to a lease that the process
had been renewing. The key counts as restored if anybody writes it again in time, or if the process
replaces it with a similar leased key.

A process may also abandon a leased key itself, after an error. To find such keys, a strict run
compares the number of leased keys before and after the faults. A strict run also reports a key that
the process did not restore in time, even if a later fault made the process write it again.

A process need not restore a key that it held for a single job. So a lost key is an error only if
the program keeps more similar keys in the control run, which has no faults. If you name the check
in `--deny`, no more evidence is needed. Otherwise, the program must never release such a key in the
control run, and the calls must show one of these signs of harm:

- The process renews a new lease, but has not attached the key to it.
- The key is a registration, and some process, such as the `--load` command, reads or watches it
  while it is missing. A key counts as a registration if a plain Put wrote it, and its owner has
  neither revoked the lease nor begun other work.

If the process writes the lost key again with the same value but without a lease, the check warns,
because that key will outlive the process. If the process writes a different value, the check does
not warn, because the value may be a job's result.

The check ignores the keys of a process that has stepped down as leader. It also ignores a
ZooKeeper-style directory marker, such as `/services` above the leased key `/services/a`.

If the key is a registration, grant a new lease when the old one ends, and write the key again.
Retry both steps until they succeed, as `register` does in kvstore's client. If the key is a lock or
a claim on a job, do not just write it again, because another process may own it by now. Stop that
work, and go back to acquiring the lock or claiming a job.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final

from kvstore.cluster.recording.key_history import Version
from kvstore.testing.checks import control, counts
from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.leased_keys import LeasedKey
from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.run import KEYS, Holding, RecordedCopy, Run, when
from kvstore.testing.checks.spans import NEVER
from kvstore.text.words import duration, quoted

LEVEL: Final = Level.ERROR


def find(run: Run) -> Iterator[Finding]:
    for copy in run.copies:
        for leased in run.leased_keys[copy]:
            if leased.last and leased.last.expired and leased.end <= copy.end:
                yield from filter(None, [_judge(run, copy, leased)])
    for finding in counts.lost(run, KEYS):
        if (lost := finding.suspect) and run.has_all_events(lost.end, finding.certain_at):
            is_taken = _version_at(run, lost.span.key, finding.certain_at).change.value is not None
            if not (is_taken or _is_placeholder(run, lost) or _retries(lost, finding.certain_at)):
                yield finding


def _judge(run: Run, copy: RecordedCopy, leased: LeasedKey) -> Finding | None:
    assert leased.last is not None
    binding = leased.binding
    gone = leased.last.change
    lost = copy.key_holding(leased)
    due = run.due(copy, lost.end)
    fault = run.causes.of_expiry(copy.process, gone.time)
    # A lease that is never renewed is meant to expire, but its first renewal may be due soon.
    may_yet_renew = copy.end - REACTION_NS < lost.end < gone.time + control.permanent_ns(run)
    if not (lost.last_used or may_yet_renew) or not run.has_all_events(gone.time, due):
        return None
    if leased.rewritten <= due:
        return _without_lease(run, copy, leased, due)
    if _has_replacement(run, leased, lost, due):
        return None
    notified = copy.notified_at(binding.lease)
    if _retries(lost, due) or run.has_stepped_down(lost, due) or _is_placeholder(run, lost):
        return None
    is_waiter = not leased.was_put and binding.lock != binding.key
    return Finding(
        level=Level.WARNING if is_waiter or notified == NEVER else LEVEL,
        who=copy.process.name,
        time=gone.time,
        certain_at=due,
        text=f"The key {quoted(binding.key)} of {copy.who} went with its lease at revision"
        f" {gone.revision}, {when(gone.time, fault)}. In the next {duration(due - gone.time)} it"
        " did not write the key again.",
        calls=list(
            filter(None, [leased.call, *(c for _, c in copy.renewals.get(binding.lease, [])[-1:])])
        ),
        keys=[binding.key],
        fault=fault,
        suspect=lost,
    )


def _without_lease(run: Run, copy: RecordedCopy, leased: LeasedKey, due: int) -> Finding | None:
    """Warn if a process has restored a key's value, but has left it without a lease."""
    assert leased.last is not None
    key = leased.binding.key
    gone = leased.last.change
    versions = run.history.versions[key]
    lost = versions[bisect_left(versions, gone.revision, key=lambda v: v.change.revision) - 1]
    latest = _version_at(run, key, due)
    is_unleased_copy = latest.change.value == lost.change.value and not latest.change.lease
    if not is_unleased_copy or latest.call not in copy.calls_between(lost.change.time, due):
        return None
    fault = run.causes.of_expiry(copy.process, gone.time)
    return Finding(
        level=Level.WARNING,
        who=copy.process.name,
        time=gone.time,
        certain_at=due,
        text=f"The key {quoted(key)} of {copy.who} went with its lease at revision {gone.revision},"
        f" {when(gone.time, fault)}. It wrote the key again at revision {latest.change.revision},"
        " but without a lease, so the key will outlive the process.",
        calls=list(filter(None, [leased.call, latest.call])),
        keys=[key],
        fault=fault,
    )


def _version_at(run: Run, key: bytes, time: int) -> Version:
    versions = run.history.versions[key]
    return versions[bisect_right(versions, time, key=lambda each: each.change.time) - 1]


def _retries(lost: Holding, due: int) -> bool:
    """Return whether a process keeps writing with the ended lease. no-recovery reports that."""
    leases = lost.call.leases() if lost.call else set()
    later = lost.copy.calls_between(lost.end + REACTION_NS, due)
    return any(call.finds_no_lease and leases & call.leases() for call in later)


def _is_placeholder(run: Run, lost: Holding) -> bool:
    """Return whether a key only stands for the folder of other leased keys, as in ZooKeeper."""
    folder = lost.span.key.rstrip(b"/") + b"/"
    others = (each.binding.key for each in run.leased_keys[lost.copy])
    return any(key.startswith(folder) and key != lost.span.key for key in others)


def _has_replacement(run: Run, leased: LeasedKey, lost: Holding, due: int) -> bool:
    """Return whether the process went on to a similar key, perhaps before the loss."""
    own = run.leased_keys[lost.copy]
    stopped = max(lost.start, min(lost.last_used, leased.end))
    low, high = (bisect_right(own, at, key=lambda each: each.start) for at in (stopped, due))
    for new in (each for each in own[low:high] if each.binding.lease != leased.binding.lease):
        # Restoring one key of a lease does not restore the others.
        leases = (each.change.lease for each in run.history.versions[new.binding.key])
        if lost.copy.key_holding(new).resembles(lost) and leased.binding.lease not in leases:
            return True
    return False
