"""Renewals of leases, from all keep-alive streams of this member to the leader (LSE-08).

A client sends the renewals of all its leases on one stream, hundreds at a time, and the leader
confirms its leadership before it answers (LSE-09). With a round trip for each renewal, leases would
expire although they are renewed in time. So one call carries all waiting renewals, and the next
call those that arrived meanwhile. The trade-off: a renewal may have to wait for a call that started
before it arrived.

A call's payload holds the lease ids, and its answer holds the result of `Lessor.renew` for each.
All are 8-byte signed integers, big-endian.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Iterable, Sequence

from kvstore.errors import EtcdError
from kvstore.lease.lessor import RENEW_EXPIRED
from kvstore.rpc.core import Core
from kvstore.rpc.peer_calls import RETRY_S, PeerCalls, PeerMethod, gave_up, try_leader

CALL_RENEWALS = 1000
"""Renewals after which a call takes no more; those of one client stay together. They keep the
leader's event loop busy for a millisecond."""

Done = Callable[["Renewal | Exception"], None]


class Renewal:
    """The leases that a client has asked to renew together.

    Attributes:
        ids: of the leases.
        deadline: when it fails if still unanswered, in seconds of the event loop's clock.
        ttls: the granted TTL of each lease in seconds, 0 if it does not exist, or RENEW_EXPIRED as
            long as nobody could answer.
        done: gets the renewal once it is complete, or the reason of a failure. None after that,
            and once its client has gone.
    """

    __slots__ = ("deadline", "done", "ids", "ttls")

    def __init__(self, ids: Sequence[int], deadline: float, done: Done) -> None:
        self.ids = ids
        self.deadline = deadline
        self.ttls = [RENEW_EXPIRED] * len(ids)
        self.done: Done | None = done

    def end(self, error: Exception | None = None) -> None:
        """Tell the client, unless it has gone."""
        done, self.done = self.done, None
        if done is not None:
            done(error or self)

    def missing(self) -> list[int]:
        """Return the positions of the leases without an answer."""
        return [position for position, ttl in enumerate(self.ttls) if ttl == RENEW_EXPIRED]


class Renewals:
    """The renewals waiting for the leader."""

    def __init__(self, core: Core, calls: PeerCalls) -> None:
        self._core = core
        self._waiting: dict[Renewal, None] = {}
        self._asking: asyncio.Task[None] | None = None
        calls.register(PeerMethod.LEASE_RENEW, self._renew_here)

    def begin(self, ids: Sequence[int], done: Done) -> Renewal:
        """Start renewing leases."""
        renewal = Renewal(ids, self._core.loop.time() + self._core.request_timeout_s, done)
        self._wait((renewal,))
        return renewal

    def forget(self, renewal: Renewal) -> None:
        """Drop a renewal whose client has gone, if it is still waiting."""
        renewal.done = None
        self._waiting.pop(renewal, None)

    def _wait(self, renewals: Iterable[Renewal]) -> None:
        for renewal in renewals:
            if renewal.done is not None:
                self._waiting[renewal] = None
        if self._waiting and self._asking is None:
            self._asking = asyncio.ensure_future(self._ask_for_all())

    async def _ask_for_all(self) -> None:
        try:
            while self._waiting:
                asked: list[tuple[Renewal, list[int]]] = []
                size = 0
                while self._waiting and size < CALL_RENEWALS:
                    renewal = next(iter(self._waiting))
                    del self._waiting[renewal]
                    asked.append((renewal, renewal.missing()))
                    size += len(asked[-1][1])
                await self._ask(asked)
        finally:
            self._asking = None

    async def _ask(self, asked: Sequence[tuple[Renewal, list[int]]]) -> None:
        """Ask the leader once. Renewals that it cannot complete yet keep waiting."""
        core = self._core
        ids = [renewal.ids[position] for renewal, missing in asked for position in missing]
        form = f">{len(ids)}q"
        try:
            answer = await try_leader(
                *(core, PeerMethod.LEASE_RENEW, struct.pack(form, *ids), self._renew_here),
                asked[0][0].deadline,
            )
            ttls = iter((RENEW_EXPIRED,) * len(ids) if answer is None else _unpack(form, answer))
        except Exception as error:  # the streams raise it, so none of them waits forever
            for renewal, _ in asked:
                renewal.end(error)
            return
        again = []
        now = core.loop.time()
        for renewal, missing in asked:
            for position in missing:
                renewal.ttls[position] = next(ttls)
            if RENEW_EXPIRED not in renewal.ttls:
                renewal.end()
            elif now >= renewal.deadline:
                renewal.end(EtcdError(gave_up(core)))
            else:
                again.append(renewal)
        if again:
            core.loop.call_later(RETRY_S, self._wait, again)

    async def _renew_here(self, payload: bytes) -> bytes:
        """Renew leases as the leader."""
        form = f">{len(payload) // 8}q"
        return struct.pack(form, *await self._core.renew(_unpack(form, payload)))


def _unpack(form: str, data: bytes) -> tuple[int, ...]:
    """Return the numbers in an answer or a payload."""
    return struct.unpack(form, data)
