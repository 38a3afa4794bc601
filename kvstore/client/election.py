"""Elections: locks whose holder publishes a value, as with ``etcdctl elect`` (CON-09 to 13)."""

from collections.abc import AsyncGenerator

from kvstore.client.errors import Unavailable
from kvstore.client.lease import Leases
from kvstore.client.lock import AsyncLock, find_contender
from kvstore.client.resource import opening
from kvstore.client.retries import MAX_PAUSE_S
from kvstore.client.values import Data, decode, encode, with_range
from kvstore.client.watch import Watch
from kvstore.client.watcher import wait_for_event


class AsyncLeadership(AsyncLock):
    """A won election. It is a lock, so its writes are fenced."""

    async def proclaim(self, value: Data) -> None:
        """Publish another value without a new election.

        Raises:
            LockLost: the caller is no longer the leader.
        """
        await self.put(self.key, value, lease=self.lease)

    async def resign(self) -> None:
        """Let the next candidate lead. Like `release`, this raises LockLost for an unseen loss."""
        await self.release()


class AsyncElection[AnyStr: (str, bytes)]:
    """An election, to take part in or to observe."""

    def __init__(self, leases: Leases, name: AnyStr, ttl: float) -> None:
        self._leases = leases
        self._connection = leases.connection
        self._ttl = ttl
        self._name: AnyStr = name

    @opening
    async def campaign(self, value: Data, *, timeout_s: float | None = None) -> AsyncLeadership:
        """Wait until elected. Raises LockTimeout."""
        leases = self._leases.in_this_process()
        return await AsyncLeadership._acquire(leases, self._name, value, self._ttl, timeout_s)

    async def leader(self) -> AnyStr | None:
        """Return the leader's value, or None if there is no leader."""
        leader, _ = await find_contender(self._connection, self._name, "ASCEND")
        return None if leader is None else decode(leader.value, self._name)

    async def observe(self) -> AsyncGenerator[AnyStr | None]:
        """Yield what `leader` returns, now and after each change. Outdated values are skipped."""
        connection = self._connection.in_this_process()
        last_yielded = None
        while True:
            try:
                leader, revision = await find_contender(connection, self._name, "ASCEND")
            except Unavailable:
                if last_yielded is None:
                    raise
                await connection.sleep(MAX_PAUSE_S)
                continue
            if last_yielded != [leader]:
                last_yielded = [leader]
                yield None if leader is None else decode(leader.value, self._name)
            keys = with_range(leader.key if leader else encode(self._name) + b"/", not leader, {})
            await wait_for_event(Watch(connection, start_revision=revision + 1, **keys))
