"""Finds all members from some endpoints, and combines their answers."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace
from itertools import combinations
from time import monotonic
from typing import Final

from kvstore.client import Endpoint, InvalidSetting, parse_endpoints
from kvstore.client.endpoints import parse_endpoint
from kvstore.client.settings import Settings
from kvstore.monitor.diagnosis import problems_of, summary_of
from kvstore.monitor.member import MemberMonitor, url_of
from kvstore.monitor.state import ClusterState, Link, MemberState
from kvstore.pb import rpc_pb2

FRESH_S: Final = 0.3
"""Callers within this time share one result."""
PATIENCE_S: Final = 0.1
"""Wait for members that failed last time. A later answer counts in the next round."""


class ClusterMonitor:
    """Asks only when it is asked, so a dashboard that nobody looks at costs the cluster nothing.

    Attributes:
        endpoints: the given endpoints, as etcdctl takes them.
    """

    def __init__(self, settings: Settings) -> None:
        """Raises InvalidSetting or OSError, as a client does."""
        self._settings = settings
        self._timeout_s = settings.dial_timeout_s or settings.timeout_s
        self._given = [self._monitor(each) for each in parse_endpoints(settings.endpoints)]
        self._discovered: dict[str, MemberMonitor] = {}
        self.endpoints = ",".join(monitor.url for monitor in self._given)
        self._lock = asyncio.Lock()
        self._last: ClusterState | None = None
        self._last_at = 0.0

    def recent(self, max_age_s: float) -> ClusterState | None:
        """Return the last state, unless it is older than this."""
        return self._last if monotonic() - self._last_at < max_age_s else None

    async def state(self) -> ClusterState:
        """Return the present state. It never raises: silence is a state, too."""
        async with self._lock:
            if state := self.recent(FRESH_S):
                return state
            await _refresh([*self._given, *self._discovered.values()])
            await _refresh(await self._discover())
            state, now = self._combine(), monotonic()
            if self._last and 0 < self._last.revision <= state.revision:
                state.writes_per_s = (state.revision - self._last.revision) / (now - self._last_at)
            self._last, self._last_at = state, now
            return state

    async def close(self) -> None:
        for monitor in [*self._given, *self._discovered.values()]:
            await monitor.close()

    def _monitor(self, endpoint: Endpoint) -> MemberMonitor:
        return MemberMonitor(endpoint, self._settings, self._timeout_s)

    def _member_list(self) -> list[rpc_pb2.Member]:
        """Return the list of the member that is most up to date."""
        known = [(m.state, m.members) for m in self._given if m.state and m.members]
        cluster_id = known[0][0].cluster_id if known else ""
        known += [(m.state, m.members) for m in self._discovered.values() if m.state and m.members]
        known = [pair for pair in known if pair[0].cluster_id == cluster_id]
        _, members = max(
            known,
            key=lambda pair: (pair[0].serves, pair[0].applied_index or 0),
            default=(None, []),
        )
        return members

    def _advertised(self, member: rpc_pb2.Member) -> dict[str, Endpoint]:
        """Return a member's client URLs. With TLS, the password goes to no plain one."""
        secure = self._given[0].url.startswith(("https:", "unixs:"))
        found = {}
        for url in member.clientURLs:
            with contextlib.suppress(InvalidSetting):
                endpoint = parse_endpoint(url)
                if endpoint.secure or not secure:
                    found[url_of(endpoint, tls=False)] = endpoint
        return found

    async def _discover(self) -> list[MemberMonitor]:
        """Monitor the members that no given endpoint covers; return the new monitors."""
        wanted: dict[str, Endpoint] = {}
        for member in self._member_list():
            urls, id_ = self._advertised(member), f"{member.ID:x}"
            if not any(m.url in urls or (m.state and m.state.id == id_) for m in self._given):
                wanted |= urls
        for url in self._discovered.keys() - wanted.keys():
            await self._discovered.pop(url).close()
        new = {url: self._monitor(wanted[url]) for url in wanted if url not in self._discovered}
        self._discovered |= new
        return list(new.values())

    def _members(self) -> tuple[list[MemberState], list[MemberState]]:
        """Return the members, and the given endpoints that belong to none of them."""
        states = [m.state for m in [*self._given, *self._discovered.values()] if m.state]
        strays = [m.state for m in self._given if m.state]
        members = []
        for member in self._member_list():
            id_, urls = f"{member.ID:x}", self._advertised(member)
            own = [s for s in states if s.id == id_ or (not s.answers and s.endpoint in urls)]
            strays = [s for s in strays if s not in own]
            if own:
                state = max(own, key=lambda each: (each.serves, each.answers))
            else:
                url = next(iter(member.clientURLs), "")
                error = "another member answers there" if urls else "it has no TLS address"
                state = MemberState(endpoint=url, error=error if url else "")
            name = member.name or id_
            members.append(replace(state, id=id_, name=name, learner=member.isLearner))
        strays = [replace(state, name=state.endpoint) for state in strays]
        return (sorted(members, key=lambda m: m.name), strays) if members else (strays, [])

    def _combine(self) -> ClusterState:
        members, strays = self._members()
        state = ClusterState(members, [_link(*pair) for pair in combinations(members, 2)])
        state.quorum = any(member.serves and not member.learner for member in members)
        state.term = max(member.term for member in members)
        state.revision = max(member.revision for member in members)
        leaders = [member for member in members if member.claims_to_lead and member.serves]
        if leader := max(leaders, key=lambda member: member.term, default=None):
            state.leader, state.term = leader.id, leader.term
            for member in members:
                if leader.commit_index is not None and member.applied_index is not None:
                    member.lag = max(leader.commit_index - member.applied_index, 0)
        state.summary, state.problems = summary_of(state), problems_of(state, strays)
        return state


async def _refresh(monitors: list[MemberMonitor]) -> None:
    awaited = [m.refresh() for m in monitors if m.state is None or m.state.serves]
    others = [m.refresh() for m in monitors if m.state is not None and not m.state.serves]
    if others:
        await asyncio.wait(others, timeout=PATIENCE_S)
    await asyncio.gather(*map(asyncio.shield, awaited))


def _link(one: MemberState, other: MemberState) -> Link:
    reports = {one.peers.get(other.id), other.peers.get(one.id)} - {None}
    return Link((one.id, other.id), all(reports) if reports else None)
