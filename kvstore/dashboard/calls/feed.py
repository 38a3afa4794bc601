"""Follows all members of a cluster, and merges their calls into one list.

Time limits count rounds instead of seconds. So a monitor that was stopped, or that has waited for
its reader, blames no member for it.
"""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field
from operator import attrgetter
from time import monotonic
from typing import Any, Final

from kvstore.api.rpcs import find_rpc
from kvstore.client.settings import Settings
from kvstore.dashboard.calls.call import Call, Client, Filter
from kvstore.dashboard.calls.processes import Processes
from kvstore.dashboard.calls.source import Source
from kvstore.dashboard.calls.totals import Totals, open_watches
from kvstore.dashboard.monitor.cluster import ClusterMonitor
from kvstore.dashboard.monitor.state import ClusterState, MemberState
from kvstore.pb.monitor_pb2 import MonitorResponse, WatchStream
from kvstore.text.printable import printable
from kvstore.text.words import count

ROUND_S: Final = 0.05
WAIT_S: Final = 0.2
"""How long a round waits for a member. A later response joins a later round."""
SILENT_ROUNDS: Final = 40
RECONNECT_ROUNDS: Final = 400
"""A paused member keeps its stream, and loses no call. A broken connection may never say so."""
DISCOVER_S: Final = 2.0
FINISH_S: Final = 2.0
"""Time for fetching the last calls. Those that still wait then count as lost."""


class CannotMonitor(Exception):
    """No member can be monitored. The message says why."""


@dataclass(slots=True, eq=False)
class _Member:
    source: Source
    fetching: asyncio.Task[MonitorResponse | None] | None = None
    rounds: int = 0
    """The rounds that `fetching` has taken so far. Rounds without a pause do not count."""
    missing: str = ""
    waiting: int = 0
    lists_watches: bool = False
    """Whether the request in flight asks for the watches."""
    owes_watches: bool = False
    watches: list[tuple[Client, WatchStream]] = field(default_factory=list)


class Feed:
    """Call `start`, then `read` in a loop, and `aclose` in any case."""

    def __init__(
        self, settings: Settings, cluster: ClusterMonitor, selected: Filter, *, values: bool
    ) -> None:
        self._settings = settings
        self._cluster = cluster
        self._selected = selected
        self._values = values
        self._members: list[_Member] = []
        self._processes = Processes()
        self._totals = Totals(selected)
        self._discovering: asyncio.Task[ClusterState] | None = None
        self._held: list[Call] = []
        self._notices: list[str] = []
        self._gaps: set[Source] = set()
        """The members that may have served calls while they were not monitored."""
        self._lost = 0
        self._began = 0.0

    async def start(self) -> list[str]:
        """Connect, and return the names of the members that are monitored. Raises CannotMonitor."""
        await self._update(await self._cluster.state())
        await asyncio.wait([self._ask(each) for each in self._members])
        self._began = monotonic()
        if all(each.source.failure for each in self._members):
            raise self._failure()
        return [each.source.name for each in self._members if not each.source.failure]

    def _failure(self) -> CannotMonitor:
        sources = [each.source for each in self._members]
        if len({each.failure for each in sources}) == 1 and sources[0].is_refused:
            return CannotMonitor(printable(sources[0].failure))
        return CannotMonitor(printable("; ".join(f"{s.name}: {s.failure}" for s in sources)))

    async def read(self) -> tuple[list[Call], list[str]]:
        """Return the next selected calls, oldest first, and notices. Raises CannotMonitor."""
        if all(each.source.is_refused for each in self._members):
            raise self._failure()
        has_slept = not any(each.waiting and each.fetching is None for each in self._members)
        if has_slept:
            await asyncio.sleep(ROUND_S)
        if self._discovering is None:
            self._discovering = asyncio.create_task(self._next_state())
        elif self._discovering.done():
            discovered, self._discovering = self._discovering, None
            await self._update(discovered.result())
        asked = [(each, self._ask(each)) for each in self._members if each.fetching is None]
        if awaited := [task for each, task in asked if not each.missing]:
            await asyncio.wait(awaited, timeout=WAIT_S)
        calls: list[Call] = []
        answered_at = [await self._collect(each, calls, has_slept) for each in self._members]
        # A call that ended after the first member had answered may be newer than one that this
        # member reports next, so it waits for one round.
        horizon = min(filter(None, answered_at), default=0.0)
        due = self._held + [each for each in calls if each.time <= horizon]
        self._held = [each for each in calls if each.time > horizon]
        notices, self._notices = self._notices, []
        return sorted(due, key=attrgetter("time")), notices

    def refresh_watches(self) -> None:
        """Let the next rounds fetch the open watches too."""
        for each in self._members:
            each.owes_watches = True

    async def finish(self) -> tuple[list[Call], list[str]]:
        """Like `read`, for all calls up to now. It fetches the open watches too."""
        calls: list[Call] = []
        notices: list[str] = []
        self.refresh_watches()
        deadline = monotonic() + FINISH_S
        while monotonic() < deadline and any(
            (each.owes_watches or each.waiting) and not each.missing for each in self._members
        ):
            more_calls, more_notices = await self.read()
            calls += more_calls
            notices += more_notices
        self._gaps.update(each.source for each in self._members if each.owes_watches)
        self._lost += sum(each.waiting for each in self._members)
        return calls + sorted(self._held, key=attrgetter("time")), notices

    def totals(self, limit: int) -> dict[str, Any]:
        """Return the object of ``-w json`` for all calls that have been read."""
        gaps = self._gaps | {each.source for each in self._members if each.missing}
        missing = sorted(source.name for source in gaps)
        streams = [stream for each in self._members for stream in each.watches]
        return self._totals.report(limit) | {
            "seconds": monotonic() - self._began,
            "lost": self._lost,
            "missing": missing,
            "complete": not (self._lost or missing),
            "watches": open_watches(streams, self._selected),
        }

    async def aclose(self) -> None:
        if self._discovering is not None:
            self._discovering.cancel()
        for each in self._members:
            await _disconnect(each)

    async def _next_state(self) -> ClusterState:
        await asyncio.sleep(DISCOVER_S)
        return await self._cluster.state()

    async def _update(self, state: ClusterState) -> None:
        """Follow the members that have joined, and forget those that have left."""
        unlisted = list(self._members)
        for listed in state.members:
            member = next((m for m in self._members if _is_same(m.source, listed)), None)
            if member is None:
                member = _Member(Source(self._settings, self._values))
                if self._began:
                    member.missing = "it has just joined"
                    self._gaps.add(member.source)
                    self._notices.append(f"{printable(listed.name)} has joined the cluster")
                self._members.append(member)
            elif member in unlisted:
                unlisted.remove(member)
            source = member.source
            source.id = listed.id or source.id
            source.name = printable(listed.name)
            source.endpoint = listed.endpoint
        for member in unlisted if state.member_list == "current" else ():
            self._notices.append(f"{member.source.name} has left the cluster")
            self._members.remove(member)
            await _disconnect(member)

    def _ask(self, member: _Member) -> asyncio.Task[MonitorResponse | None]:
        member.rounds = 0
        member.lists_watches = member.owes_watches
        member.fetching = asyncio.create_task(member.source.fetch(watches=member.lists_watches))
        return member.fetching

    async def _collect(self, member: _Member, calls: list[Call], has_slept: bool) -> float:
        """Add a member's response to `calls`. Return its time, or 0 if there is none."""
        name = member.source.name
        assert member.fetching is not None
        if not member.fetching.done():
            member.rounds += 1 if has_slept else 0
            if member.rounds >= SILENT_ROUNDS:
                self._report_missing(member, member.missing or "it does not answer")
            if member.rounds >= RECONNECT_ROUNDS:
                self._gaps.add(member.source)
                await _disconnect(member)
            return 0.0
        response, member.fetching = member.fetching.result(), None
        if response is None:
            self._gaps.add(member.source)
            self._report_missing(member, printable(member.source.failure))
            return 0.0
        if member.missing:
            member.missing = ""
            self._notices.append(f"{name} is monitored now")
        if response.lost:
            self._lost += response.lost
            lost = count(response.lost, "call")
            self._notices.append(f"lost {lost} of {name}, because this monitor was too slow")
        member.waiting = response.waiting
        calls += await self._calls_in(response, member)
        return response.time

    def _report_missing(self, member: _Member, reason: str) -> None:
        if not member.missing:
            self._notices.append(f"{member.source.name} is missing: {reason}")
        member.missing = reason
        member.waiting = 0
        member.watches = []

    async def _calls_in(self, response: MonitorResponse, member: _Member) -> Iterable[Call]:
        """Return and count the selected calls of a response, and keep its watches."""
        c = response.calls
        callers = list(zip(c.user, c.address, strict=True))
        distinct = {*callers, *((each.user, each.address) for each in response.watches)}
        port = member.source.endpoint.rpartition(":")[2]
        owners = await self._processes.find({(address, port) for _, address in distinct})
        clients = {each: Client(*each, *owners[each[1], port]) for each in distinct}
        if member.lists_watches:
            member.owes_watches = False
            member.watches = [(clients[w.user, w.address], w) for w in response.watches]
        rpcs = (find_rpc(path[1:]) for path in c.path)
        rows = zip(
            map(clients.__getitem__, callers), c.phase, c.time, c.seconds, rpcs, c.code, c.error,
            c.request, c.response, c.request_bytes, c.response_bytes, strict=True,
        )  # fmt: skip
        name = member.source.name
        calls = [
            call for row in rows if self._selected.selects(call := Call(name, self._values, *row))
        ]
        for call in calls:
            self._totals.add(call)
        return calls


def _is_same(source: Source, listed: MemberState) -> bool:
    return source.id == listed.id if source.id and listed.id else source.endpoint == listed.endpoint


async def _disconnect(member: _Member) -> None:
    if member.fetching is not None:
        member.fetching.cancel()
        await asyncio.wait([member.fetching])
        member.fetching = None
    await member.source.close()
