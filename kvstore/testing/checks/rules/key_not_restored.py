"""A key went with a lease that its process was renewing. Nobody wrote the key again, and the
process never tried to write a leased key like it. The check is wrong about a claim on one job that
is rightly dropped.

When a renewal finds that the lease has ended, grant a new one and write the key again. With our
client, `register` does that.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.run import NEVER, Life, Run, when
from kvstore.testing.recording.calls import Action
from kvstore.testing.recording.key_history import Claim, key_shape
from kvstore.testing.recording.records import NS_PER_S, Fault
from kvstore.testing.recording.run import Reach
from kvstore.text.words import duration, quoted

LEVEL: Final = Level.WARNING


def find(run: Run) -> Iterator[Finding]:
    attempts: dict[Life, _Attempts] = {}
    for versions in run.history.versions.values():
        gone, claim = versions[-1].change, versions[-1].ended
        if not versions[-1].expired or claim is None or not run.has_all_events(gone.time, NEVER):
            continue
        life = run.life(claim.owner, claim.since.time)
        if life is None or life.end < gone.time or claim.lease not in life.renewals:
            continue
        if life not in attempts:
            attempts[life] = _Attempts(life)
        fault = run.causes.of_expiry(life.process, gone.time)
        if attempts[life].replaced(claim, gone.time) or _let_expire(
            run, life, claim, gone.time, fault
        ):
            continue
        yield Finding(
            level=LEVEL,
            who=life.process.name,
            time=gone.time,
            certain_at=run.calm_after(gone.time),
            text=f"The key {quoted(claim.key)} of {life.who} went with its lease at revision"
            f" {gone.revision}, {when(gone.time, fault)}. In the next"
            f" {duration(life.end - gone.time)} it never tried to write the key again.",
            calls=list(filter(None, [versions[-2].call, life.renewals[claim.lease][-1][1]])),
            keys=[claim.key],
            fault=fault,
        )


def _let_expire(run: Run, life: Life, claim: Claim, gone: int, fault: Fault | None) -> bool:
    """Return whether the process stopped renewing while nothing hindered it."""
    last, stream = life.renewals[claim.lease][-1]
    frozen = fault is not None and run.recording.reach[fault.name] is Reach.PROCESSES
    ran_out = bool(last.ttl) and gone > last.time + ((last.ttl or 0) - 0.5) * NS_PER_S
    return ran_out and not stream.failed and not frozen


class _Attempts:
    """A process's attempts to give keys up, and its last attempt to write each shape of key."""

    def __init__(self, life: Life) -> None:
        self._life = life
        self._revoked = {call.lease for call in life.calls if call.method == "LeaseRevoke"}
        self._deleted: dict[bytes, int] = {}
        self._written: dict[bytes, int] = {}
        for call in life.calls:
            for each in call.operations(all_branches=True):
                if each.action is Action.DELETE:
                    self._deleted[each.key] = call.end
                elif each.lease:
                    key = each.key + b"/" * (each.action is Action.ACQUIRE)
                    self._written[key_shape(key)] = call.end

    def replaced(self, claim: Claim, gone: int) -> bool:
        """Return whether it gave the claim up or went on to another, perhaps before its end."""
        stopped = max(claim.since.time, min(gone, self._life.renewals[claim.lease][-1][0].time))
        written = self._written.get(key_shape(claim.key), 0) > stopped + NS_PER_S // 100
        deleted = self._deleted.get(claim.key, 0) > claim.since.time
        return written or deleted or claim.lease in self._revoked
