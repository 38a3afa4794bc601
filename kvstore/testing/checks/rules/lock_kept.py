"""A process failed to delete its own leased key, or to revoke the lease. It never released or used
the key again, but went on renewing the lease. It is only a warning if nobody asks for the key.

Repeat a release until it succeeds, or stop renewing the lease so that it expires.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.run import NEVER, Life, Run, when
from kvstore.testing.recording.calls import OK, Action, Call, Ending, Txn
from kvstore.testing.recording.key_history import Claim, lock_of
from kvstore.testing.recording.records import NS_PER_S
from kvstore.text.words import duration, quoted

LEVEL: Final = Level.ERROR
_LATER_NS: Final = 5 * NS_PER_S
"""A renewal this long after the failure is not one that was under way."""


def find(run: Run) -> Iterator[Finding]:
    kept = [(life, *each) for life in run.lives for each in _failed_releases(run, life).items()]
    wanted = _wanted(run) if kept else {}
    for life, claim, release in kept:
        renewals = [each for each, _ in life.renewals.get(claim.lease, ()) if each.ttl]
        if not renewals or not run.has_all_events(claim.since.time, NEVER):
            continue
        renewed, fault = renewals[-1].time - release.end, run.causes.of_call(release, release.end)
        waiting = sorted(who for who, at in wanted.get(claim.lock, {}).items() if at > release.end)
        waits = f", while {' and '.join(waiting[:3])} asked for it" if waiting else ""
        yield Finding(
            level=Level.ERROR if waiting else Level.WARNING,
            who=life.process.name,
            time=release.end,
            certain_at=run.calm_after(release.end) if renewed > _LATER_NS else NEVER,
            text=f"The release of {quoted(claim.key)}, which {life.who} had taken at revision"
            f" {claim.since.revision}, failed {when(release.end, fault)}. It still renewed the"
            f" lease {duration(max(0, renewed))} later{waits}.",
            calls=[release, life.renewals[claim.lease][-1][1]],
            keys=[claim.key],
            fault=fault,
        )


def _failed_releases(run: Run, life: Life) -> dict[Claim, Call]:
    """Return the claims that remain, and whose last use by this life was a failed release."""
    own = {k: c for k, c in run.history.claims.items() if c.owner == life.process.name}
    if not own or not any(call.failed for call in life.calls):
        return {}
    of_lease: dict[int, list[Claim]] = defaultdict(list)
    for claim in own.values():
        of_lease[claim.lease].append(claim)
    failed: dict[Claim, Call] = {}
    for call in life.calls:
        released = list(of_lease.get(call.lease, ())) if call.method == "LeaseRevoke" else []
        used = [own.get(each.span.key) for each in call.compares() if _succeeded(call)]
        for each in call.operations(all_branches=True):
            if each.action is Action.ACQUIRE:
                used += [claim for claim in of_lease.get(each.lease, ()) if claim.lock == each.key]
            elif (named := own.get(each.key)) and each.action is Action.DELETE:
                released.append(named)
            elif named and each.action is Action.PUT and each.lease == named.lease:
                used.append(named)
        for claim in filter(None, used):
            failed.pop(claim, None)
        if call.failed and not call.read_at:
            failed |= {claim: call for claim in released if _is_unchanged(run, claim, call)}
    return failed


def _succeeded(call: Call) -> bool:
    return call.code == OK and isinstance(call.request, Txn) and bool(call.request.succeeded)


def _is_unchanged(run: Run, claim: Claim, release: Call) -> bool:
    last = run.history.versions[claim.key][-1]
    return (last.call.start if last.call else last.change.time) < release.start


def _wanted(run: Run) -> dict[bytes, dict[str, int]]:
    """Return when each process last asked for each lock, with a lease that does not hold it."""
    wanted: dict[bytes, dict[str, int]] = defaultdict(dict)
    holders = {lock: each[-1].holder for lock, each in run.history.handovers.items()}
    for life in run.lives:
        for call in life.calls:
            for each in call.operations(all_branches=True):
                acquires = each.action is Action.ACQUIRE
                lock = each.key if acquires else lock_of(each.key, each.lease)
                if each.lease and (holder := holders.get(lock)) and holder.lease != each.lease:
                    wanted[lock][life.who] = call.end
        for watch, _ in life.watches:
            claim = run.history.claims.get(watch.span.key) if not watch.span.end else None
            if claim and watch.ending is Ending.OPEN and claim.owner != life.process.name:
                wanted[claim.lock][life.who] = NEVER
    for claim in run.history.claims.values():
        if claim is not holders[claim.lock] and (own := run.life(claim.owner, claim.since.time)):
            wanted[claim.lock][own.who] = NEVER
    return wanted
