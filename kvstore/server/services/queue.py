"""Queues of keys, shared by Lock and Election (CON-01, CON-04..06).

A waiter has an ordinary key ``<name>/<lease id in hex>``. It is at the head of the queue when no
live key under ``<name>/`` was created before its own. `WaitQueues` joins a queue, waits for the
head, and leaves if the call fails. `services.waiters` writes and removes the keys; the two services
define the responses.

Joining costs one log entry; waiting costs none. A waiter checks this member's own store, and checks
again whenever the key before it or its own key is deleted. So a change of leader, an installed
snapshot or a compaction can neither end the wait nor hide its end. Only reaching the head is
confirmed by a linearizable read. The waiter compares the revision that created its key, so it
notices if the key was deleted and created anew.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.pb import rpc_pb2
from kvstore.server.client_port.calls import Call
from kvstore.server.client_port.messages import unframed
from kvstore.server.mvcc.creation import created, last_created_before_steps
from kvstore.server.services.core import Core
from kvstore.server.services.kv import KVService
from kvstore.server.services.lease import LeaseService
from kvstore.server.services.waiters import Waiter, Waiters, interval_of

SESSION_TTL_S = 60
"""TTL of the lease granted to a call that brings none, seconds (CON-03, CON-15)."""

TAKE_BYTES = 1 << 20
"""Most bytes of responses that `LocalWatch` takes from its stream in one call."""


@contextmanager
def errors_as_unknown() -> Iterator[None]:
    """Change the code of errors to Unknown, as etcd does by using a client internally (CON-08).

    A request that timed out keeps its code (GEN-11).
    """
    try:
        yield
    except EtcdError as error:
        is_timeout = error.code is Code.DEADLINE_EXCEEDED
        raise EtcdError(Status(error.code if is_timeout else Code.UNKNOWN, error.message)) from None


class LocalWatch:
    """An in-process watch on this member's own hub, starting at the next revision."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._filled = asyncio.Event()
        self._stream = core.hub.stream(self._filled.set)

    def add(self, key: bytes, range_end: bytes = b"") -> None:
        """Watch another key or interval. Add all of them before the first `responses`."""
        member = self._core.member
        request = rpc_pb2.WatchCreateRequest(key=key, range_end=range_end)
        self._stream.create(request, member.applied_term, member.now)
        self._stream.take(TAKE_BYTES)  # discard the "created" response
        self._filled.clear()

    async def responses(self) -> list[rpc_pb2.WatchResponse]:
        """Wait for responses and take them. One with `canceled` is the last of its watch."""
        self._stream.sent()
        await self._filled.wait()
        data, _ = self._stream.take(TAKE_BYTES)
        self._stream.wait()  # the caller may now wait for a stopped client
        if not self._stream.queue:
            self._filled.clear()
        return [rpc_pb2.WatchResponse.FromString(response) for response in unframed(data)]

    def close(self) -> None:
        self._stream.close()


class WaitQueues:
    """All queues of a member, with the calls that wait in them."""

    def __init__(self, core: Core, kv: KVService, leases: LeaseService) -> None:
        self._core = core
        self._kv = kv
        self._leases = leases
        self._waiters = Waiters(core)

    async def session(self, call: Call, lease: int) -> int:
        """Return `lease`, or if it is 0, grant a new lease that is never renewed (CON-03)."""
        if lease:
            return lease
        response = await self._leases.lease_grant(
            call, rpc_pb2.LeaseGrantRequest(TTL=SESSION_TTL_S)
        )
        return int(rpc_pb2.LeaseGrantResponse.FromString(response).ID)

    async def txn(self, call: Call, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        """Run a transaction as the KV service does."""
        return rpc_pb2.TxnResponse.FromString(await self._kv.run_txn(request, call))

    @asynccontextmanager
    async def joined(
        self, call: Call, name: bytes, lease: int, value: bytes | None = None
    ) -> AsyncIterator[Waiter]:
        """Join a queue with a new waiter key, or the lease's existing one (CON-04).

        If the body fails or is cancelled, the key is deleted unless other calls need it (CON-06).
        If this member stops, the key stays, so that the client can retry through another member.

        Raises:
            EtcdError: any error of the transaction, LEASE_NOT_FOUND for an unknown lease, or a
                denial if the caller's access is revoked while the body waits.
        """
        check_after_wait = self._core.callers.check_before_wait(call, *interval_of(name))
        scheduler = self._core.scheduler
        await scheduler.turn()
        # Pick the id here, so that the lease can be revoked even if the grant is cancelled.
        lease_id = lease or self._core.lessor.pick_id(self._core.random)
        waiter = self._waiters.begin(call, name, lease_id, session=not lease)
        granted = False
        try:
            if waiter.session:
                request = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=SESSION_TTL_S)
                await self._leases.lease_grant(call, request)
                await scheduler.turn()
            await self._waiters.take(waiter, value)
            yield waiter
            check_after_wait()
            granted = True
        finally:
            self._waiters.end(waiter, granted=granted, stopped=call.stopped)

    async def wait_for_head(self, waiter: Waiter) -> bytes | None:
        """Wait until no older waiter key is left; return the header for that moment (CON-05).

        Returns:
            None as soon as the waiter's own key is gone: deleted, or expired with its lease.

        Raises:
            EtcdError: STOPPED, NO_SPACE.
        """
        core = self._core
        waiters = self._waiters
        start, end = interval_of(waiter.name)
        await core.scheduler.turn()
        while True:
            older = await core.reader.search(
                waiter.call,
                partial(last_created_before_steps, core.store, start, end, waiter.revision),
            )
            if not waiters.holds(waiter):
                return None
            if older is not None:
                await self._wait_for_deletion(waiter, older)
            elif await waiters.confirm(waiter):
                return await self._grant(waiter)

    async def _grant(self, waiter: Waiter) -> bytes | None:
        """Confirm by a linearizable read that the waiter has won; return that read's header.

        A call that never had to wait needs this too. On a lagging member, even its first check can
        come after older keys have left, and after its own lease has ended on the other members.
        """
        core = self._core
        await core.read_index_with_retry()
        return core.header(core.store.revision) if self._waiters.holds(waiter) else None

    async def _wait_for_deletion(self, waiter: Waiter, older: bytes) -> None:
        """Return once either key has been deleted, or may have been."""
        watch = LocalWatch(self._core)
        store = self._core.store
        try:
            watch.add(older)
            watch.add(waiter.key)
            # No entry is applied between this check of the store and the wait.
            while self._waiters.holds(waiter) and 0 < created(store, older) < waiter.revision:
                waiter.key_state.found_first = False
                if any(response.canceled for response in await watch.responses()):
                    return  # a snapshot's compaction ended the watch: search again
        finally:
            watch.close()
