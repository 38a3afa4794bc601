"""Discovers all members from the given endpoints, and polls their state."""

import asyncio
from dataclasses import replace
from time import monotonic
from typing import Final

from kvstore.client import Endpoint, parse_endpoints
from kvstore.client.channels import may_get_password, uses_tls
from kvstore.client.credentials import TlsFiles
from kvstore.client.settings import Settings
from kvstore.dashboard.monitor.comparison import Replica, compare
from kvstore.dashboard.monitor.member import MemberMonitor
from kvstore.dashboard.monitor.poll_responses import PollResponses, Response
from kvstore.dashboard.monitor.restores import Restores
from kvstore.dashboard.monitor.state import ClusterState, Comparison

FRESH_S: Final = 0.3
"""How long a polled state is reused for other callers, seconds."""
FAILED_MEMBER_WAIT_S: Final = 0.1
"""Time to wait for members that failed last time. A later response counts in the next round."""
COMPARE_S: Final = 60.0
"""Time between comparisons of the data in the background."""
RECOMPARE_S: Final = 10.0
"""The shorter interval after a comparison that found a difference, or compared nothing."""


class ClusterMonitor:
    """Polls only on demand, so a dashboard that nobody looks at costs the cluster nothing.

    Attributes:
        endpoints: the given endpoints, as etcdctl takes them.
    """

    def __init__(self, settings: Settings) -> None:
        """Raises InvalidSetting or OSError, as a client does."""
        self._settings = settings
        self._timeout_s = settings.dial_timeout_s or settings.timeout_s
        self._endpoints = endpoints = parse_endpoints(settings.endpoints)
        if settings.tls and any(uses_tls(each, settings.tls) for each in endpoints):
            TlsFiles(settings.tls).credentials()  # or the members would be blamed for the files
        self._given = [self._monitor(each) for each in endpoints]
        self._discovered: dict[str, MemberMonitor] = {}
        self.endpoints = ",".join(monitor.url for monitor in self._given)
        self._restores = Restores()
        self._lock = asyncio.Lock()
        self._last: ClusterState | None = None
        self._last_at = self._compare_at = 0.0
        self._comparison = Comparison(reason="the first comparison has not ended")
        self._comparing: asyncio.Task[ClusterState] | None = None

    @property
    def restores(self) -> int:
        """The number of restores that the polls have noticed."""
        return self._restores.count

    def recent(self, max_age_s: float) -> ClusterState | None:
        """Return the last polled state, or None if it is older than `max_age_s`."""
        return self._last if monotonic() - self._last_at < max_age_s else None

    async def state(self) -> ClusterState:
        """Return the current state. Unreachable members are reported in it, not raised."""
        async with self._lock:
            if state := self.recent(FRESH_S):
                return state
            state = await self._poll()
            if self._restores.contradicts(state):
                # A member may have given its status before its read made it catch up. And cached
                # metrics name the former history, whose change would count as a second restore.
                for monitor in [*self._given, *self._discovered.values()]:
                    monitor.expire_metrics()
                state = await self._poll()
            self._restores.record(state)
            now = monotonic()
            if self._last and 0 < self._last.revision <= state.revision:
                state.writes_per_s = (state.revision - self._last.revision) / (now - self._last_at)
            self._last = state
            self._last_at = now
            return state

    async def compare(self) -> ClusterState:
        """Compare the data of the members that answered the last poll, and cache the result."""
        monitors = {m.url: m for m in [*self._given, *self._discovered.values()]}
        replicas = [
            Replica(each, monitors[each.endpoint]) for each in self._responses().comparable()
        ]
        states = [m.state for m in monitors.values() if m.state]
        serving = [state for state in states if state.serves and not state.login_withheld]
        if serving and all(state.login_error for state in serving):
            # Each call would try a slow login again.
            reason = "the login failed" if self._settings.user else "it takes a login (--user)"
            comparison = Comparison(reason=reason)
        elif len(replicas) < 2 and any(state.login_withheld for state in states):
            comparison = Comparison(reason="it takes a login at two members")
        else:
            comparison = await compare(replicas)
        agreed = comparison.members and not comparison.groups
        self._compare_at = monotonic() + (COMPARE_S if agreed else RECOMPARE_S)
        self._comparison = comparison
        rate = self._last.writes_per_s if self._last else None
        return replace(self._responses().combined(comparison), writes_per_s=rate)

    def compare_if_due(self) -> None:
        """Start a comparison in the background, unless one is running or recent."""
        idle = self._comparing is None or self._comparing.done()
        if idle and monotonic() >= self._compare_at:
            self._comparing = asyncio.create_task(self.compare())

    async def close(self) -> None:
        if self._comparing is not None:
            self._comparing.cancel()
        for monitor in [*self._given, *self._discovered.values()]:
            await monitor.close()

    async def _poll(self) -> ClusterState:
        await _refresh([*self._given, *self._discovered.values()])
        await _refresh(await self._discover())
        return self._responses().combined(self._comparison)

    def _monitor(self, endpoint: Endpoint) -> MemberMonitor:
        may_log_in = may_get_password(endpoint, self._endpoints, self._settings.tls)
        return MemberMonitor(endpoint, self._settings, self._timeout_s, may_log_in=may_log_in)

    def _responses(self) -> PollResponses:
        given, discovered = (
            [Response(m.state, m.members, m.members_are_fresh) for m in monitors if m.state]
            for monitors in (self._given, self._discovered.values())
        )
        return PollResponses(
            given, discovered, secure=self._given[0].url.startswith(("https:", "unixs:"))
        )

    async def _discover(self) -> list[MemberMonitor]:
        """Monitor the members that no given endpoint covers; return the new monitors."""
        urls = self._responses().uncovered()
        for url in self._discovered.keys() - urls.keys():
            await self._discovered.pop(url).close()
        new = {url: self._monitor(urls[url]) for url in urls if url not in self._discovered}
        self._discovered |= new
        return list(new.values())


async def _refresh(monitors: list[MemberMonitor]) -> None:
    awaited = [m.refresh() for m in monitors if m.state is None or m.state.serves]
    others = [m.refresh() for m in monitors if m.state is not None and not m.state.serves]
    if others:
        await asyncio.wait(others, timeout=FAILED_MEMBER_WAIT_S)
    await asyncio.gather(*map(asyncio.shield, awaited))
