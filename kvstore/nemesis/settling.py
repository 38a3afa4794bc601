"""Tells when a controller has recovered from the faults so far.

A new list reconciles every object again, and so does a new leader. If either is still to come, it
repairs whatever the next fault breaks. So does a former leader that does the same work once more.
"""

from collections.abc import Collection
from typing import Final

from kvstore.cluster.kubernetes.proxy.ports import RequestProxy
from kvstore.cluster.proxies.rpcs.activity import Activity, Need
from kvstore.system.clock import monotonic

STABLE_S: Final = 1.0
"""Age at which a watch counts as stable. Before that, it may get 410 and make client-go relist."""
_WatchTarget = tuple[bytes, str, str]
"""The first key of a watch, and its selectors."""


class Settling:
    """Compares the program's watches and Leases with those that it had before the faults."""

    def __init__(self, proxy: RequestProxy, activity: Activity) -> None:
        self._proxy = proxy
        self._activity = activity
        self._expected: set[tuple[str, _WatchTarget]] = set()
        self._overlap_until = 0.0

    def note_thaw(self) -> None:
        """Note that a replaced leader was resumed. It may keep working for one Lease duration."""
        self._overlap_until = monotonic() + self._activity.ttl_s

    def note_watches(self) -> None:
        """Expect the watches that are open now to be reopened. Call it before each fault."""
        self._expected |= self._open(0.0)

    def awaited(self, running: Collection[str], since: float) -> str:
        """Return what has yet to happen, or "" if the program has settled.

        Args:
            running: the names of the copies that run.
            since: on the monotonic clock. A leader that has not renewed since may be giving up.
        """
        if monotonic() < self._overlap_until:
            return "the former leader to give up"
        expected = self._expected
        stable = self._open(STABLE_S)
        if Need.LEASE in self._activity.shown:
            leased_keys = self._activity.leased_keys.copy().values()
            if not (leaders := {leased.caller for leased in leased_keys if leased.renewed > since}):
                return "a copy to hold the Lease"
            # A former leader need not watch, but its successor must.
            leader_watches = {subject for caller, subject in stable if caller in leaders}
            lacks_watch = any(subject not in leader_watches for _, subject in expected)
        else:
            lacks_watch = any(caller in running for caller, _ in expected - stable)
        return "the program to watch again" if lacks_watch else ""

    def _open(self, for_s: float) -> set[tuple[str, _WatchTarget]]:
        watches = set()
        cutoff = monotonic() - for_s
        for watch in self._proxy.watches():
            if watch.opened <= cutoff:
                query = watch.request.query
                selectors = query.get("labelSelector", ""), query.get("fieldSelector", "")
                watches.add((watch.connection.caller, (watch.request.span.key, *selectors)))
        return watches
