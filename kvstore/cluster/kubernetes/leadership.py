"""Tells whether a process that exits has just lost a Lease.

Such an exit is how client-go's election stops leading, so it is not a failure. Two exits look
similar and are failures: a crash at the first error, long before the Lease is in danger, and the
exit of a process that still took itself for the leader well after the Lease had expired.

A Lease shows only its duration, so the other times are estimates. By default, client-go's Lease
lasts 15 s, and its leader renews every 2 s and gives up after trying for 10 s (RenewDeadline).
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import median_low
from typing import Final

from kvstore.cluster.recording.calls import OK, OPEN, WRITE_VERBS, Call
from kvstore.cluster.recording.records import NS_PER_S

Period = tuple[int, int]
EXIT_NS: Final = NS_PER_S
"""Time from the decision to exit until the exit is seen."""
_INTERVALS: Final = 5
"""The number of recent intervals from which a process's renewal period is estimated."""


def has_lost_lease(calls: Sequence[Call], outages: Sequence[Period], now: int, before: int) -> bool:
    """Return whether an exit at `now` follows the loss of a Lease.

    Args:
        calls: the process's calls since its last start.
        outages: when it was frozen or could not connect, oldest first.
        before: a Lease that it has renewed after this time does not count.
    """
    leases = {call.key for call in calls if call.holds_lease}
    by_lease: dict[bytes, list[Call]] = defaultdict(list)
    for call in calls:
        if call.key in leases:
            by_lease[call.key].append(call)
    return any(_is_lost(lease_calls, outages, now, before) for lease_calls in by_lease.values())


def _is_lost(calls: list[Call], outages: Sequence[Period], now: int, before: int) -> bool:
    """Return whether the calls on one Lease show that the process exited because it lost it."""
    term = _Term.of(calls, outages, now)
    if term.renewal.start > before or term.was_released():
        return False
    # A new holder proves the loss. Errors count only if they last: an earlier exit is a crash.
    was_replaced = bool(term.takeovers())
    was_kept_from_renewing = bool(term.troubled_calls() or term.outages) and now >= term.endangered
    return (was_replaced or was_kept_from_renewing) and now <= term.exit_deadline() + EXIT_NS


@dataclass(frozen=True, slots=True)
class _Term:
    """The time since a process last renewed a Lease.

    Attributes:
        interval: its usual time between renewals.
        calls, outages: the calls and outages since the renewal.
    """

    renewal: Call
    duration: int
    interval: int
    calls: Sequence[Call]
    outages: Sequence[Period]

    @classmethod
    def of(cls, calls: Sequence[Call], outages: Sequence[Period], now: int) -> _Term:
        renewals = [call for call in calls if call.holds_lease][-_INTERVALS - 1 :]
        duration = (renewals[-1].ttl or 0) * NS_PER_S
        if _came_too_late(renewals, duration, now):
            renewals.pop()
        last = renewals[-1]
        intervals = [b.start - a.start for a, b in pairwise(renewals)]
        return cls(
            renewal=last,
            duration=duration,
            interval=median_low(intervals or [duration // 3]),  # a guess, after a single renewal
            calls=[call for call in calls if call.start > last.start],
            outages=[(start, end) for start, end in outages if end > last.start],
        )

    @property
    def expiry(self) -> int:
        """When the Lease ends at the latest: the renewal was applied before it was answered."""
        return self.renewal.end + self.duration

    @property
    def endangered(self) -> int:
        """The earliest time at which a correct leader may step down."""
        # The first error comes one interval after the renewal, and the retry after two. So 1.5
        # intervals separates an exit at the first error from an exit after a retry.
        after_first_error = self.interval * 3 // 2
        # With frequent renewals, the Lease is still safe after 1.5 intervals. So also require a
        # quarter of its duration, well below the two thirds for which client-go retries by default.
        no_longer_safe = self.duration // 4
        # However rarely it renews, a leader may give up once its Lease has run out.
        return self.renewal.start + min(self.duration, max(no_longer_safe, after_first_error))

    def was_released(self) -> bool:
        """Return whether the process released the Lease voluntarily, before it was at risk."""
        return any(_releases(call) and call.start < self.endangered for call in self.calls)

    def takeovers(self) -> list[int]:
        """Return when the process read that the Lease had another holder, or none."""
        reads = (call for call in self.calls if call.method == "get")
        return [call.end for call in reads if _shows_another(call, self.renewal)]

    def troubled_calls(self) -> list[Call]:
        """Return the calls that could have saved the Lease, but failed, hung or were delayed."""
        in_time = (call for call in self.calls if call.start < self.expiry)
        return [c for c in in_time if c.failed or c.code == OPEN or c.hits or _slow(c)]

    def warning_times(self) -> list[int]:
        """Return when failed or slow calls warned the process that it was losing the Lease."""
        troubled = self.troubled_calls()
        hanging = next((c for c in self.calls[-1:] if c.given_up or c.code == OPEN), None)
        if hanging is None:
            return [call.end for call in troubled]
        # The process waited for its last call until it exited, so that call told it nothing. Nor
        # did the errors in the first half of the Lease, since they did not make it give up.
        halfway = self.renewal.start + self.duration // 2
        return [call.end for call in troubled if call is not hanging and call.end > halfway]

    def exit_deadline(self) -> int:
        """Return when the process must have decided to exit."""
        signs = [*self.takeovers()[:1], *self.warning_times()]
        if not signs and not self.outages:
            # Only its own timer can stop it, and must do so before another copy can take over.
            return self.expiry
        aware_at = max([self.expiry, *signs])
        for start, end in self.outages:
            if start <= aware_at + self.duration:  # it was cut off or frozen before it had to exit
                aware_at = max(aware_at, end)
        # It may then try until its RenewDeadline, which client-go keeps below the duration.
        return aware_at + self.duration


def _came_too_late(renewals: Sequence[Call], duration: int, now: int) -> bool:
    """Return whether the last renewal was answered after the Lease expired, just before `now`."""
    if len(renewals) < 2:
        return False
    previous, last = renewals[-2:]
    return last.end > previous.start + duration and now <= last.end + EXIT_NS


def _releases(call: Call) -> bool:
    return call.method in WRITE_VERBS and call.code == OK and not call.holder


def _shows_another(call: Call, renewal: Call) -> bool:
    return call.answered and call.holder != renewal.holder


def _slow(call: Call) -> bool:
    return call.end - call.start > NS_PER_S
