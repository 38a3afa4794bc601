"""Stop a cluster that has taken the place of older data (`identity.displacement`)."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from kvstore.api.errors import DISPLACES_DATA, EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.bootstrap.join import Remote
from kvstore.server.client_port.calls import Method
from kvstore.server.identity import advice, displacement
from kvstore.server.identity.values import Identity
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.node.request import Kind
from kvstore.server.problems import Problems
from kvstore.server.services.core import Core

log = logging.getLogger("server")

CHECK_AGAIN_S: Final = 1.0
"""Pause between checks of a peer's claim. The peer repeats it ten times a second."""
_SERVED: Final = frozenset(
    {"etcdserverpb.Auth", "etcdserverpb.Cluster", "etcdserverpb.Maintenance"}
)
"""The services that an operator needs to look at the cluster, and to choose."""


class Displacement:
    """Raises the alarm, and refuses clients while it stands.

    Args:
        own: returns this directory's identity.
        fetch: asks the peer at these URLs for its cluster.
        keep: holds a task until it ends or the member stops.
    """

    def __init__(
        self,
        core: Core,
        own: Callable[[], Identity],
        fetch: Callable[[Sequence[str]], Awaitable[Remote | None]],
        keep: Callable[[asyncio.Future[None]], None],
    ) -> None:
        self._core = core
        self._own = own
        self._fetch = fetch
        self._keep = keep
        self._checks: dict[int, asyncio.Future[None]] = {}
        """Founder -> the latest check of a claim to its place."""
        self._problems = Problems(core.loop.time)

    @property
    def founders(self) -> list[MemberInfo]:
        """The founders whose data has stopped this cluster; empty while it may serve."""
        alarms = self._core.member.applier.alarms
        if not alarms.corrupt:
            return []
        blamed = (member_id for member_id, _ in alarms.active(rpc_pb2.CORRUPT))
        return displacement.blamed_founders(self._own(), self._core.cluster, blamed)

    @property
    def advice(self) -> str:
        """How to choose a side; empty while the cluster may serve."""
        urls = [url for info in self.founders for url in info.peer_urls]
        return advice.stopped_for_data(urls) if urls else ""

    def note_claim(self, founder: MemberInfo, theirs: Identity) -> None:
        """Stop the cluster if a peer's claim to have older data in a founder's place is true."""
        check = self._checks.get(founder.id)
        if (check is None or check.done()) and founder not in self.founders:
            self._checks[founder.id] = asyncio.ensure_future(self._check(founder, theirs))
            self._keep(self._checks[founder.id])

    async def _check(self, founder: MemberInfo, theirs: Identity) -> None:
        with contextlib.suppress(EtcdError):  # the peer will dial again
            if await self._is_still_missing(founder) and await self._answers(founder, theirs):
                request = rpc_pb2.AlarmRequest(
                    action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=founder.id, alarm=rpc_pb2.CORRUPT
                )
                await self._core.propose(Kind.ALARM, request.SerializeToString())
                return
        await asyncio.sleep(CHECK_AGAIN_S)

    async def _is_still_missing(self, founder: MemberInfo) -> bool:
        """Catch up first: this member may have missed the founder's start or removal."""
        await self._core.read_index()
        return self._core.cluster.members.get(founder.id) == founder

    async def _answers(self, founder: MemberInfo, theirs: Identity) -> bool:
        """Ask at the founder's URL, because a clone on another host advertises that URL too."""
        assert theirs.cluster_incarnation is not None
        remote = await self._fetch(founder.peer_urls)
        return remote is not None and remote.cluster_incarnation == theirs.cluster_incarnation.id

    def refuse_data(self, method: Method, _request: Any) -> None:
        """Raise EtcdError for a call that would use the store. The alarm alone allows reads."""
        if method.service not in _SERVED and self.founders:
            raise EtcdError(DISPLACES_DATA)

    def tick(self) -> None:
        if (text := self.advice) and self._problems.is_due(text):
            log.error("%s", text)
