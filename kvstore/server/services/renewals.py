"""Renewals of leases, from all keep-alive streams of this member to the leader (LSE-08).

A client sends the renewals of all its leases on one stream, hundreds at a time, and the leader
confirms its leadership before it answers (LSE-09). With a round trip for each renewal, leases would
expire although they are renewed in time. So one call carries all waiting renewals, and the next
call those that arrived meanwhile. The trade-off: a renewal may have to wait for a call that started
before it arrived.

A call's payload holds the lease ids, and its response holds the result of `Lessor.renew` for each.
All are 8-byte signed integers, big-endian.
"""

import struct
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from kvstore.api.errors import TIMEOUT, EtcdError, Status
from kvstore.server.containment import contain, contained
from kvstore.server.http2.sending import nothing
from kvstore.server.lease.lessor import RENEW_EXPIRED
from kvstore.server.services.core import Core
from kvstore.server.services.peer_calls import (
    LEADER_POLL_S,
    RETRY_S,
    RETRYABLE,
    PeerCalls,
    PeerMethod,
    timeout_status,
)

CALL_RENEWALS = 1000
"""Batch size at which a call to the leader is full; a client's own batch is never split. This many
renewals keep the leader's event loop busy for a millisecond."""
ID_BYTES = 8

Done = Callable[["Renewal | Exception"], None]


class Renewal:
    """The leases that a client has asked to renew together.

    Attributes:
        ids: the lease ids.
        deadline: when it fails if still unanswered, in seconds of the event loop's clock.
        ttls: the granted TTL of each lease in seconds, 0 if it does not exist, or RENEW_EXPIRED
            until the leader has answered.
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
        """Pass the result to `done`, unless the client has gone."""
        if self.done is not None:
            self.done(error or self)
            self.done = None

    def missing(self) -> list[int]:
        """Return the positions of the leases without a response."""
        return [position for position, ttl in enumerate(self.ttls) if ttl == RENEW_EXPIRED]


class _Call:
    """One call to the leader: its renewals, each with the positions of its unanswered leases."""

    __slots__ = ("asked", "cancel", "leader")

    def __init__(self, leader: int) -> None:
        self.leader = leader
        self.asked: list[tuple[Renewal, list[int]]] = []
        self.cancel: Callable[[], None] = nothing


class Renewals:
    """The renewals waiting for the leader."""

    def __init__(self, core: Core, calls: PeerCalls) -> None:
        self._core = core
        self._waiting: dict[Renewal, None] = {}
        self._call: _Call | None = None
        self._scheduled = self._polling = False
        calls.register(PeerMethod.LEASE_RENEW, self._renew_here, self._renew_at_once)

    def begin(self, ids: Sequence[int], done: Done) -> Renewal:
        renewal = Renewal(ids, self._core.loop.time() + self._core.request_timeout_s, done)
        self._enqueue((renewal,))
        return renewal

    def forget(self, renewal: Renewal) -> None:
        """Drop a renewal whose client has gone, if it is still waiting."""
        renewal.done = None
        self._waiting.pop(renewal, None)

    def _enqueue(self, renewals: Iterable[Renewal]) -> None:
        for renewal in renewals:
            if renewal.done is not None:
                self._waiting[renewal] = None
        if self._waiting and self._call is None and not self._scheduled:
            self._core.soon(self._send_batch)
            self._scheduled = True

    def abort(self) -> None:
        """Fail the renewals under way after a bug, and start afresh (`containment.Owner`)."""
        asked = [] if self._call is None else self._call.asked
        renewals = [*self._waiting, *(renewal for renewal, _ in asked)]
        self._waiting = {}
        self._call = None
        self._scheduled = self._polling = False
        for renewal in renewals:
            renewal.end(RuntimeError("the renewal has failed"))

    @contained
    def _send_batch(self) -> None:
        """Send one batch of waiting renewals to the leader, which may be this member."""
        self._scheduled = False
        if not self._waiting:
            return
        core = self._core
        ids = list[int]()
        call = self._call = _Call(core.member.raft.leader)
        while self._waiting and len(ids) < CALL_RENEWALS:
            renewal = next(iter(self._waiting))
            call.asked.append((renewal, missing := renewal.missing()))
            del self._waiting[renewal]
            ids += map(renewal.ids.__getitem__, missing)
        if not self._polling:
            self._polling = True
            core.loop.call_later(LEADER_POLL_S, self._poll)
        if core.member.is_leader:
            core.leases.renew(ids, partial(self._renewed, call))
        elif not call.leader:
            self._answered(call, None)
        else:
            done = partial(self._replied, call, len(ids))
            try:
                call.cancel = core.start_peer_call(
                    call.leader, PeerMethod.LEASE_RENEW, _pack(ids), done
                )
            except ConnectionError as error:
                done(error)

    @contained
    def _poll(self) -> None:
        """Abandon a call that is late or whose leader was replaced: that leader may be paused."""
        core = self._core
        call = self._call
        self._polling = call is not None
        if call is None:
            return
        core.loop.call_later(LEADER_POLL_S, self._poll)
        if core.member.raft.leader != call.leader or core.loop.time() >= call.asked[0][0].deadline:
            call.cancel()
            self._answered(call, None)

    @contained
    def _renewed(self, call: _Call, result: list[int] | Status) -> None:
        """Handle the result of a local renewal, after the member's current event."""
        outcome = EtcdError(result) if isinstance(result, Status) else result
        self._core.soon(partial(self._answered, call, None if result is TIMEOUT else outcome))

    @contained
    def _replied(self, call: _Call, count: int, reply: bytes | Exception) -> None:
        if isinstance(reply, Exception):
            self._answered(call, None if isinstance(reply, ConnectionError) else reply)
        elif len(reply) == count * ID_BYTES:
            self._answered(call, _unpack(reply))
        else:
            self._answered(call, ValueError(f"{len(reply)} bytes answer {count} renewals"))

    @contained
    def _answered(self, call: _Call, outcome: Sequence[int] | Exception | None) -> None:
        """End the renewals that are complete or have failed. The others keep waiting."""
        if call is not self._call:  # `_poll` has abandoned this call
            return
        core = self._core
        if isinstance(outcome, EtcdError) and outcome.status in RETRYABLE:
            outcome = None
        if isinstance(outcome, Exception):  # the streams raise it, so none of them waits forever
            for renewal, _ in call.asked:
                renewal.end(outcome)
        else:
            ttls = iter(outcome or ())
            now = core.loop.time()
            retries = []
            for renewal, missing in call.asked:
                for position in missing:
                    renewal.ttls[position] = next(ttls, RENEW_EXPIRED)
                if RENEW_EXPIRED not in renewal.ttls:
                    renewal.end()
                elif now >= renewal.deadline:
                    renewal.end(EtcdError(timeout_status(core)))
                else:
                    retries.append(renewal)
            if retries:
                core.loop.call_later(RETRY_S, contain, self, self._enqueue, retries)
        self._call = None
        self._enqueue(())

    # The leader's side.

    def _renew_at_once(self, peer: int, payload: bytes) -> bytes | None:
        if len(payload) % ID_BYTES:
            return None
        ttls = self._core.leases.renew_for(peer, _unpack(payload))
        return None if ttls is None else _pack(ttls)

    async def _renew_here(self, payload: bytes) -> bytes:
        return _pack(await self._core.renew(_unpack(payload)))


def _pack(numbers: Sequence[int]) -> bytes:
    return struct.pack(f">{len(numbers)}q", *numbers)


def _unpack(data: bytes) -> tuple[int, ...]:
    return struct.unpack(f">{len(data) // ID_BYTES}q", data)
