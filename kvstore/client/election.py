"""Elections: locks whose holder publishes a value, as with ``etcdctl elect`` (CON-09 to 13)."""

from collections.abc import AsyncGenerator

from kvstore.client.errors import Unavailable
from kvstore.client.lease import Leases
from kvstore.client.lock import AsyncLock, find_key, is_contender
from kvstore.client.resource import opening
from kvstore.client.retries import MAX_PAUSE_S
from kvstore.client.values import Data, decode, encode, with_range
from kvstore.client.watch import Watch
from kvstore.client.watcher import wait_for_event
from kvstore.pb import kv_pb2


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
        oldest, _ = await find_key(self._connection, self._name, "ASCEND")
        leader = self._as_leader(oldest)
        return None if leader is None else decode(leader.value, self._name)

    def _as_leader(self, oldest: kv_pb2.KeyValue | None) -> kv_pb2.KeyValue | None:
        """If the oldest key is not a candidate's, all candidates wait for it, so none leads."""
        return oldest if oldest is not None and is_contender(oldest, self._name) else None

    async def observe(self) -> AsyncGenerator[AnyStr | None]:
        """Yield what `leader` returns, now and after each change. Outdated values are skipped."""
        connection = self._connection.in_this_process()
        last_yielded = None
        while True:
            try:
                oldest, revision = await find_key(connection, self._name, "ASCEND")
            except Unavailable:
                if last_yielded is None:
                    raise
                await connection.sleep(MAX_PAUSE_S)
                continue
            leader = self._as_leader(oldest)
            if last_yielded != [leader]:
                last_yielded = [leader]
                yield None if leader is None else decode(leader.value, self._name)
            keys = with_range(oldest.key if oldest else encode(self._name) + b"/", not oldest, {})
            await wait_for_event(Watch(connection, start_revision=revision + 1, **keys))
