"""Tells whether a process that exits has just lost a Lease.

Such an exit is how client-go's election stops leading, so it is not a failure. Two exits look
similar and are failures: a crash at the first error, long before the Lease is in danger, and the
exit of a process that still took itself for the leader well after the Lease had expired.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise
from statistics import median_low
from typing import Final

from kvstore.testing.kube.programs import APISERVER
from kvstore.testing.recording.calls import OK, OPEN, WRITE_VERBS, Call
from kvstore.testing.recording.records import NS_PER_S, Fault
from kvstore.testing.recording.run import Reach

Period = tuple[int, int]
EXIT_NS: Final = NS_PER_S
"""Time from the decision to exit until the exit is seen."""
_INTERVALS: Final = 5
"""The last ones between renewals that tell how often a process renews."""


def is_outage(fault: Fault, reach: Reach, copy: str) -> bool:
    """Return whether a fault can keep a copy from renewing without a failed request to show it."""
    if reach is Reach.DATA:
        return True  # kube-apiserver is down during the restore
    named = copy in fault.targets or APISERVER in fault.targets
    return named and reach in (Reach.PROCESSES, Reach.CONNECTIONS)


def has_lost_lease(calls: Sequence[Call], outages: Sequence[Period], now: int, before: int) -> bool:
    """Return whether an exit at `now` follows the loss of a Lease.

    Args:
        calls: those of the process since its last start.
        outages: when it was frozen or could not connect, oldest first.
        before: a Lease that it has renewed after this time does not count.
    """
    leases = {call.key for call in calls if call.holds_lease}
    by_lease: dict[bytes, list[Call]] = defaultdict(list)
    for call in calls:
        if call.key in leases:
            by_lease[call.key].append(call)
    return any(_is_lost(own, outages, now, before) for own in by_lease.values())


def _is_lost(calls: list[Call], outages: Sequence[Period], now: int, before: int) -> bool:
    renewals = [call for call in calls if call.holds_lease][-_INTERVALS - 1 :]
    last, duration = renewals[-1], (renewals[-1].ttl or 0) * NS_PER_S
    if renewals[1:] and last.end > renewals[-2].start + duration and now <= last.end + EXIT_NS:
        renewals.pop()  # it has come too late
        last = renewals[-1]
    later = [call for call in calls if call.start > last.start]
    interval = median_low([b.start - a.start for a, b in pairwise(renewals)] or [duration // 3])
    endangered = last.start + min(duration, max(duration // 4, interval * 3 // 2))
    if last.start > before or any(_releases(call) and call.start < endangered for call in later):
        return False

    expiry = last.end + duration
    taken = [call.end for call in later if call.method == "get" and _shows_another(call, last)]
    failed = [
        call
        for call in later
        if call.start < expiry and (call.failed or call.code == OPEN or call.hits or _slow(call))
    ]
    outages = [(start, end) for start, end in outages if end > last.start]
    if not taken and not ((failed or outages) and now >= endangered):
        return False
    told = failed
    if later and (later[-1].given_up or later[-1].code == OPEN):
        # It has waited for that one until its exit, and early errors had not made it give up.
        told = [c for c in failed if c is not later[-1] and c.end > last.start + duration // 2]
    if not (taken or told or outages):
        return now <= expiry + EXIT_NS
    known = max([expiry, *taken[:1], *(call.end for call in told)])
    for start, end in outages:
        known = max(known, end) if start <= known + duration else known
    return now <= known + duration + EXIT_NS


def _releases(call: Call) -> bool:
    return call.method in WRITE_VERBS and call.code == OK and not call.holder


def _shows_another(call: Call, renewal: Call) -> bool:
    return call.answered and call.holder != renewal.holder


def _slow(call: Call) -> bool:
    return call.end - call.start > NS_PER_S
