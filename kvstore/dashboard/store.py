"""The dashboard's client: reads at one revision, and serializably if there is no quorum."""

import contextlib
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from kvstore.client import AsyncClient, Compacted, Unavailable
from kvstore.client.history import REPLAY_OPTIONS, replay
from kvstore.client.settings import Settings
from kvstore.client.watch import IDLE_S, Watch
from kvstore.dashboard.arguments import Json, Refused
from kvstore.dashboard.monitor.cluster import ClusterMonitor
from kvstore.pb import kv_pb2, rpc_pb2

QUORUM_KNOWN_S: Final = 3.0


@dataclass(frozen=True, slots=True)
class View:
    """The store at one revision."""

    client: AsyncClient
    revision: int
    newest: int
    oldest: int
    """The revision of the last compaction, or 1."""
    stale: bool
    """Whether `newest` was read without a quorum, and so may be outdated."""

    async def get(self, key: bytes, **fields: Any) -> rpc_pb2.RangeResponse:
        fields.setdefault("revision", self.revision)
        return await self.client.get(key, serializable=self.stale, **fields)

    def json(self) -> Json:
        return {name: getattr(self, name) for name in ("revision", "newest", "oldest", "stale")}


class Store(AsyncClient):
    """A client with the extra methods that the dashboard's pages need."""

    def __init__(self, settings: Settings, monitor: ClusterMonitor) -> None:
        super().__init__(
            settings.endpoints,
            tls=settings.tls,
            user=settings.user,
            password=settings.password,
            timeout_s=settings.timeout_s,
            dial_timeout_s=settings.dial_timeout_s,
            options=(*settings.options, *REPLAY_OPTIONS),
        )
        self.monitor = monitor
        self._oldest = 1

    def has_quorum(self) -> bool:
        state = self.monitor.recent(QUORUM_KNOWN_S)
        return state is None or state.quorum

    async def restores(self) -> int:
        """Poll the cluster, and return the number of restores that have been noticed."""
        await self.monitor.state()
        return self.monitor.restores

    async def view(self, key: bytes, revision: int = 0) -> View:
        """Return the store at a revision (0: now). The user must be allowed to read `key`."""
        read = partial(self.get, key or b"\0", count_only=True)
        stale = not self.has_quorum()
        try:
            newest = (await read(serializable=stale)).header.revision
        except Unavailable:
            if stale:
                raise
            newest = (await read(serializable=True)).header.revision
            stale = True
        oldest = await self._find_oldest(key or b"\0", newest, stale)
        view = View(self, revision or newest, newest, oldest, stale)
        if view.revision < oldest:
            text = f"Revision {revision:,} was compacted. The oldest one is {oldest:,}."
            raise Refused(410, text, view=view.json())
        if view.revision > newest:
            text = f"There is no revision {revision:,} yet. The newest one is {newest:,}."
            raise Refused(400, text, view=view.json())
        return view

    async def _find_oldest(self, key: bytes, newest: int, stale: bool) -> int:
        """Find the compact revision by bisection. A watch would report it, but replays history."""

        async def readable(revision: int) -> bool:
            try:
                await self.get(key, revision=revision, count_only=True, serializable=stale)
            except Compacted:
                return False
            return True

        low = min(self._oldest, newest)
        high = newest
        if await readable(low):
            if low == 1 or not await readable(low - 1):
                return low
            low, high = 1, low - 1  # the cluster was restored
        while low < high:
            middle = (low + high) // 2
            low, high = (low, middle) if await readable(middle) else (middle + 1, high)
        self._oldest = low
        return low

    def new_watch(self, idle_s: float = IDLE_S, **fields: Any) -> Watch:
        """Return an unopened watch whose responses are not fragmented.

        Fragments would save memory, but etcd 3.5 takes a minute of CPU to split 75,000 events.
        """
        return Watch(self._connection, idle_s, **fields)

    def past_events(
        self, key: bytes, after: int, until: int, *, prefix: bool, **fields: Any
    ) -> AsyncGenerator[kv_pb2.Event]:
        """Yield the events of a key or prefix between two revisions, oldest first."""
        return replay(self._connection, key, after, until, prefix=prefix, **fields)

    async def deletions(
        self, key: bytes, after: int, until: int, *, prefix: bool
    ) -> AsyncGenerator[kv_pb2.KeyValue]:
        """Yield the deletions among `past_events`."""
        events = self.past_events(key, after, until, prefix=prefix, filters=["NOPUT"])
        async with contextlib.aclosing(events):
            async for event in events:
                if event.type:
                    yield event.kv
