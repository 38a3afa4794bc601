"""A lock with several holders: the `limit` oldest keys under its name.

The first waiter watches for any deletion. Every other one watches the key before its own, which is
written again when its owner becomes a holder. So a release wakes two waiters, one after the other.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvstore.client.errors import Unavailable
from kvstore.client.lease import AsyncLease
from kvstore.client.lock import AsyncLock, is_contender
from kvstore.client.recipes.waiting import foreign_key, prefix_of, require_count, wait_for_change
from kvstore.client.retries import MAX_PAUSE_S
from kvstore.client.values import Data, prefix_end
from kvstore.system.clock import monotonic

if TYPE_CHECKING:
    from kvstore.client.async_client import AsyncClient


class AsyncPermit(AsyncLock):
    """One of a semaphore's slots. Its key has the limit as its value."""

    def __init__(self, client: AsyncClient, name: Data, lease: AsyncLease, limit: int) -> None:
        super().__init__(client._connection, name, lease)
        self._client = client
        self._prefix = prefix_of(name)
        self._limit = limit

    async def _wait_in_line(self, value: bytes, deadline: float) -> bool:
        self.revision = (await self._client.put(self.key, value, lease=self.lease)).header.revision
        while not self._loss:
            try:
                if await self._acquire_or_wait(value, deadline):
                    return not self._loss
            except Unavailable:
                await self._connection.sleep(MAX_PAUSE_S)
            if monotonic() >= deadline:
                break
        return False

    async def _acquire_or_wait(self, value: bytes, deadline: float) -> bool:
        """Return True if this caller holds a slot. Otherwise wait for a change and return False."""
        client = self._client
        limit = self._limit
        older = await client.get(
            self._prefix,
            prefix=True,
            max_create_revision=self.revision - 1,
            sort_target="CREATE",
            sort_order="DESCEND",
            limit=limit + 1,
        )
        for other in older.kvs:
            if not (is_contender(other, self._name) and other.value.isdigit()):
                raise foreign_key(other.key, "semaphore")
            if other.value != value:
                theirs = other.value[:20].decode(errors="replace")
                raise ValueError(f"{other.key!r} has the limit {theirs}, not {limit}")
        revision = older.header.revision
        if len(older.kvs) < limit:
            if revision != self.revision:  # otherwise no waiter can be watching this key yet
                await self.put(self.key, value, lease=self.lease)
            return True
        if monotonic() < deadline:
            first = len(older.kvs) == limit
            await wait_for_change(
                client,
                self._prefix if first else older.kvs[0].key,
                revision,
                self._loss,
                deadline,
                range_end=prefix_end(self._prefix) if first else None,
                filters=["NOPUT"] if first else [],
            )
        return False


async def acquire(
    client: AsyncClient, name: Data, limit: int, ttl: float, timeout_s: float | None
) -> AsyncLock:
    require_count("limit", limit)
    return await AsyncPermit._acquire(
        client._leases,
        name,
        str(limit),
        ttl,
        timeout_s,
        lambda lease: AsyncPermit(client, name, lease, limit),
    )
