"""Calls between members: their numbers, their handlers, and how to reach the leader.

Services register their handlers with `PeerCalls`. The transport knows only numbers and bytes.
"""

import asyncio
from collections.abc import Awaitable, Callable
from enum import IntEnum

from kvstore.api.errors import (
    LEADER_CHANGED,
    NO_LEADER,
    REQUEST_TOO_MANY_REQUESTS,
    TIMEOUT,
    Code,
    EtcdError,
    Status,
)
from kvstore.server.scheduling.scheduler import Scheduler
from kvstore.server.services.core import Core

RETRY_S = 0.05
"""Pause before retrying a call that found no leader, seconds."""

LEADER_POLL_S = 0.1
"""How often to check whether the leader that was asked still leads, seconds."""

Handler = Callable[[bytes], Awaitable[bytes]]
FastHandler = Callable[[int, bytes], bytes | None]
"""(calling member, payload) -> the response, or None to fall back to the `Handler`."""

RETRYABLE = (NO_LEADER, LEADER_CHANGED, REQUEST_TOO_MANY_REQUESTS)
"""Errors after which a call to the leader is retried."""


class PeerMethod(IntEnum):
    """The methods of peer calls. Their numbers are part of the protocol: never reuse one."""

    LEASE_RENEW = 1
    """Renews many leases at once; see `services.renewals`."""
    LEASE_TIME_TO_LIVE = 2
    LEARNER_READY = 3
    SPACE = 4
    DEFRAGMENT = 5
    """See `maintenance.auto_defrag` for these two."""
    REACHES = 6
    FITS_QUOTA = 7
    """See `services.promotion` for these two."""
    HASH_KV = 10


class PeerCalls:
    """This member's handlers for calls from other members."""

    def __init__(self, scheduler: Scheduler | None = None) -> None:
        self._scheduler = scheduler or Scheduler()
        self._handlers: dict[int, Handler] = {}
        self._fast_paths: dict[int, FastHandler] = {}

    def register(
        self, method: PeerMethod, handler: Handler, fast_path: FastHandler | None = None
    ) -> None:
        """Answer `method` with ``await handler(payload)``, which may raise EtcdError."""
        if method in self._handlers:
            raise ValueError(f"{method!r} is registered twice")
        self._handlers[method] = handler
        if fast_path is not None:
            self._fast_paths[method] = fast_path

    def handle_fast(self, peer: int, method: int, payload: bytes) -> bytes | None:
        """Answer another member's call on the fast path, or return None if `handle` must."""
        fast_path = self._fast_paths.get(method)
        return fast_path(peer, payload) if fast_path and self._scheduler.has_time() else None

    async def handle(self, method: int, payload: bytes) -> bytes:
        """Answer another member's call. Raises EtcdError: UNIMPLEMENTED for an unknown number."""
        handler = self._handlers.get(method)
        if handler is None:
            raise EtcdError(Status(Code.UNIMPLEMENTED, f"unknown peer call {method}"))
        await self._scheduler.turn()
        return await handler(payload)


async def ask_leader(core: Core, method: PeerMethod, payload: bytes, local: Handler) -> bytes:
    """Run a call on the leader, be it this member or another; wait for one to appear (LSE-08).

    Only for calls that may be repeated: if a response is lost, the call is sent again.

    Raises:
        EtcdError: the call's own error; TIMEOUT or NO_LEADER after the request timeout.
    """
    deadline = core.loop.time() + core.request_timeout_s
    while core.loop.time() < deadline:
        response = await try_leader(core, method, payload, local, deadline)
        if response is not None:
            return response
        await asyncio.sleep(RETRY_S)
    raise EtcdError(timeout_status(core))


async def try_leader(
    core: Core, method: PeerMethod, payload: bytes, local: Handler, deadline: float
) -> bytes | None:
    """Run a call on the leader once, be it this member or another.

    Returns:
        None if there was no response: no leader, a new leader meanwhile, a lost connection, too
        many calls in flight, or `deadline` passed (seconds of the event loop's clock).

    Raises:
        EtcdError: the call's own error.
    """
    raft = core.member.raft
    now = core.loop.time
    leader = raft.leader
    if not leader or now() >= deadline:
        return None
    watch = _LeaderWatch(core, deadline)
    try:
        async with watch.limit:
            if core.member.is_leader:
                return await local(payload)
            return await core.peer_call(leader, method, payload, deadline - now())
    except EtcdError as error:
        if error.status not in RETRYABLE:
            raise
    except ConnectionError, TimeoutError:
        pass
    finally:
        watch.stop()
    return None


class _LeaderWatch:
    """Ends a wait at a deadline, or once another member leads: a paused leader never says so."""

    def __init__(self, core: Core, deadline: float) -> None:
        self.limit = asyncio.timeout(None)
        self._core = core
        self._leader = core.member.raft.leader
        self._deadline = deadline
        self._poll_later()

    def _poll_later(self) -> None:
        loop = self._core.loop
        self._timer = loop.call_later(min(LEADER_POLL_S, self._deadline - loop.time()), self._poll)

    def _poll(self) -> None:
        now = self._core.loop.time()
        if self._core.member.raft.leader == self._leader and now < self._deadline:
            self._poll_later()
        else:
            self.limit.reschedule(now)

    def stop(self) -> None:
        self._timer.cancel()
        del self.limit  # avoids a reference cycle through the task's exception


def timeout_status(core: Core) -> Status:
    """Return the error for a call that no leader answered in time."""
    return TIMEOUT if core.member.raft.leader else NO_LEADER
