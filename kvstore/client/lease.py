"""Leases that renew themselves, and report their loss before the server can expire them.

The server counts a TTL from when it receives a renewal (LSE-20, 21). The client counts from when it
sent that renewal, and subtracts a margin.
"""

from __future__ import annotations

import contextlib
import math
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from kvstore.client.connection import MAX_ATTEMPT_S, PAUSE_S, Connection, Member, log
from kvstore.client.errors import ClientError, LeaseLost
from kvstore.client.policy import READ
from kvstore.client.resource import Resource
from kvstore.client.runtime import Metadata
from kvstore.client.stream import first_response
from kvstore.pb import rpc_pb2
from kvstore.system.clock import uptime

TTL_S: Final = 10
TRUSTED: Final = 0.9
"""Share of the TTL that the client relies on. The rest covers clock drift and time to react."""
RENEW_AFTER: Final = 1 / 4
ATTEMPT: Final = 1 / 10
"""Shares of the TTL. They leave time for an election and for trying several members."""
WAKE_S: Final = 1.0
"""Waiters check the deadline this often, because timers stand still while a machine sleeps."""


class AsyncLoss:
    """Like an event that is set, for good, once a lease or lock can no longer be relied on.

    It reads the clock itself, so it is right immediately after a pause of this process.
    """

    def __init__(self, connection: Connection, deadline: float) -> None:
        self._deadline = deadline
        self._lock, self._changed = threading.RLock(), connection.runtime.condition()
        self._reason = ""

    @property
    def reason(self) -> str:
        """Why it is set, or an empty string."""
        with self._lock:
            if not self._reason and uptime() >= self._deadline:
                self._reason = "the lease was not renewed in time"
            return self._reason

    def is_set(self) -> bool:
        return bool(self.reason)

    __bool__ = is_set

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait for the loss. Return False after `timeout` seconds without it."""
        end = math.inf if timeout is None else uptime() + timeout
        while not self.is_set() and (now := uptime()) < end:
            await self._changed.wait_for(self.is_set, min(end, self._deadline, now + WAKE_S) - now)
        return self.is_set()

    def _extend(self, deadline: float) -> None:
        with self._lock:
            if not self.is_set():
                self._deadline = max(self._deadline, deadline)

    def _set(self, reason: str) -> None:
        with self._lock:
            self._reason = self.reason or reason
        self._changed.notify()


class AsyncLease(Resource):
    """A granted lease. Pass it as ``lease=`` to attach keys to it."""

    def __init__(self, connection: Connection, lease_id: int, ttl: int, sent_at: float) -> None:
        self._connection, self._renewed_at = connection, sent_at
        self._revoked = False
        self.id = lease_id
        self.ttl = ttl
        """Seconds, as granted: the server raises a TTL that is below its minimum."""
        self.lost = AsyncLoss(connection, sent_at + TRUSTED * ttl)

    def __index__(self) -> int:
        return self.id

    async def renew(self) -> None:
        """Renew the lease once. Raises LeaseLost."""
        if not self.lost:
            attempt = _keep_alive(self._connection, self.id)
            attempt_s = min(ATTEMPT * self.ttl, self._connection.settings.timeout_s)
            sent_at, response = await _timed(self._connection, attempt, attempt_s)
            if response.TTL <= 0:
                self.lost._set("the lease has expired or was revoked")
            self._renewed_at = sent_at
            self.lost._extend(sent_at + TRUSTED * response.TTL)
        if self.lost:
            raise LeaseLost(self.lost.reason)

    async def revoke(self) -> None:
        """End the lease and delete its keys."""
        self._give_up()
        if not self._revoked:
            request = rpc_pb2.LeaseRevokeRequest(ID=self.id)
            attempt = partial(self._connection.unary, "Lease/LeaseRevoke", request)
            with contextlib.suppress(LeaseLost):  # so a repetition changes nothing
                await self._connection.fail_over(attempt, READ)
            self._revoked = True

    async def close(self) -> None:
        """Revoke the lease. If that fails, leave it to expire."""
        try:
            await self.revoke()
        except ClientError as error:
            log.info("lease %x is left to expire: %s", self.id, error)

    def _give_up(self) -> None:
        self.lost._set("it was released")

    async def _keep(self, held: set[AsyncLease]) -> None:
        self._connection.add_closer(self._give_up)
        try:
            while True:
                due_s = self._renewed_at + RENEW_AFTER * self.ttl - uptime()
                if await self.lost.wait(max(due_s, PAUSE_S)):
                    return
                try:
                    await self.renew()
                except ClientError as error:
                    log.info("lease %x was not renewed: %s", self.id, error)
                    await self.lost.wait(min(ATTEMPT * self.ttl, WAKE_S) / 2)
        finally:
            self._connection.remove_closer(self._give_up)
            held.discard(self)


class Leases:
    """Grants the leases of one client."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._held: set[AsyncLease] = set()

    async def grant(self, ttl: float, *, renew: bool = True) -> AsyncLease:
        """Return a new lease. If an answer is lost, it asks for another: the first has no keys."""
        if not 0 < ttl < math.inf:
            raise ValueError(f"ttl must be a positive number of seconds, not {ttl!r}")
        connection, request = self.connection, rpc_pb2.LeaseGrantRequest(TTL=math.ceil(ttl))
        attempt = partial(connection.unary, "Lease/LeaseGrant", request)
        sent_at, granted = await _timed(connection, attempt)
        if uptime() > sent_at + RENEW_AFTER * granted.TTL:  # it waited, perhaps for an election
            renewed_at, renewal = await _timed(connection, _keep_alive(connection, granted.ID))
            sent_at = renewed_at if renewal.TTL > 0 else -math.inf
        lease = AsyncLease(connection, granted.ID, granted.TTL, sent_at)
        if renew:
            self._held.add(lease)
            connection.runtime.spawn(lease._keep(self._held))
        return lease

    async def close(self) -> None:
        """Revoke the leases that are being renewed. After a failure, leave the rest to expire."""
        with contextlib.suppress(ClientError):
            for lease in self._held.copy():
                await lease.revoke()


_Attempt = Callable[[Member, Metadata, float], Awaitable[Any]]


def _keep_alive(connection: Connection, lease_id: int) -> _Attempt:
    request = rpc_pb2.LeaseKeepAliveRequest(ID=lease_id)
    return partial(first_response, connection, "Lease/LeaseKeepAlive", request)


async def _timed(
    connection: Connection, attempt: _Attempt, attempt_s: float = MAX_ATTEMPT_S
) -> tuple[float, Any]:
    """Return when the successful attempt was sent, and its response."""

    async def timed(member: Member, metadata: Metadata, timeout_s: float) -> tuple[float, Any]:
        return uptime(), await attempt(member, metadata, timeout_s)

    return await connection.fail_over(timed, READ, attempt_s=attempt_s)
