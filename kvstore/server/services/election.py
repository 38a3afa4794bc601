"""The Election service: the oldest key under a name leads, and its value is the proclamation
(CON-09..13).

No other state is kept. A leader is identified by its key and the revision that created the key, and
loses the election when the key is deleted (CON-14).
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

from kvstore.api.errors import (
    ELECTION_MISSING_LEADER,
    ELECTION_NO_LEADER,
    ELECTION_NOT_LEADER,
    EtcdError,
)
from kvstore.pb import election_pb2, kv_pb2, rpc_pb2
from kvstore.server.client_port.calls import Call
from kvstore.server.client_port.requests import single_request
from kvstore.server.containment import contain
from kvstore.server.http2.sending import nothing
from kvstore.server.mvcc.creation import created, first_created_steps
from kvstore.server.mvcc.steps import Steps
from kvstore.server.node.request import Kind
from kvstore.server.services.core import Core
from kvstore.server.services.queue import LocalWatch, WaitQueues, errors_as_unknown
from kvstore.server.services.waiters import interval_of

Send = Callable[[list[bytes]], Awaitable[None]]


class ElectionService:
    def __init__(self, core: Core, queues: WaitQueues) -> None:
        self._core = core
        self._queues = queues

    async def campaign(self, call: Call, request: election_pb2.CampaignRequest) -> bytes:
        """Wait until elected; the response has the header of the key's write (CON-09).

        A candidate that has campaigned before proclaims the new value at once (CON-10).

        Raises:
            EtcdError: ELECTION_NOT_LEADER if the lease ended during the wait, and other errors with
                their own text and code Unknown.
        """
        with errors_as_unknown():
            async with self._queues.joined(
                call, request.name, request.lease, request.value
            ) as waiter:
                leader = election_pb2.LeaderKey(
                    name=waiter.name, key=waiter.key, rev=waiter.revision, lease=waiter.lease
                )
                if await self._queues.wait_for_head(waiter) is None:
                    raise EtcdError(ELECTION_NOT_LEADER)
        return waiter.header + election_pb2.CampaignResponse(leader=leader).SerializeToString()

    async def proclaim(self, call: Call, request: election_pb2.ProclaimRequest) -> bytes:
        """Write a new value if the caller still leads, else raise ELECTION_NOT_LEADER (CON-11)."""
        if not request.HasField("leader"):
            raise EtcdError(ELECTION_MISSING_LEADER)
        with errors_as_unknown():
            header = await self._proclaim(call, request.leader, request.value)
        return election_pb2.ProclaimResponse(header=header).SerializeToString()

    async def _proclaim(
        self, call: Call, leader: election_pb2.LeaderKey, value: bytes
    ) -> rpc_pb2.ResponseHeader:
        lease = await self._queues.session(call, leader.lease)
        put = rpc_pb2.PutRequest(key=leader.key, value=value, lease=lease)
        response = await self._if_still_leader(call, leader, rpc_pb2.RequestOp(request_put=put))
        if not response.succeeded:
            if not leader.lease:  # a refusal leaves nothing behind
                revoke = rpc_pb2.LeaseRevokeRequest(ID=lease).SerializeToString()
                await self._core.propose(Kind.LEASE_REVOKE, revoke, call)
            raise EtcdError(ELECTION_NOT_LEADER)
        return response.header

    async def resign(self, call: Call, request: election_pb2.ResignRequest) -> bytes:
        """Give up leadership. Having lost it already is not an error (CON-11)."""
        if not request.HasField("leader"):
            raise EtcdError(ELECTION_MISSING_LEADER)
        delete = rpc_pb2.DeleteRangeRequest(key=request.leader.key)
        with errors_as_unknown():
            op = rpc_pb2.RequestOp(request_delete_range=delete)
            response = await self._if_still_leader(call, request.leader, op)
        return election_pb2.ResignResponse(header=response.header).SerializeToString()

    async def _if_still_leader(
        self, call: Call, leader: election_pb2.LeaderKey, op: rpc_pb2.RequestOp
    ) -> rpc_pb2.TxnResponse:
        """Carry out `op` if the leader's key is still the one that was elected."""
        still_leader = rpc_pb2.Compare(
            key=leader.key,
            target=rpc_pb2.Compare.CREATE,
            result=rpc_pb2.Compare.EQUAL,
            create_revision=leader.rev,
        )
        return await self._queues.txn(
            call, rpc_pb2.TxnRequest(compare=[still_leader], success=[op])
        )

    async def leader(self, call: Call, request: election_pb2.LeaderRequest) -> bytes:
        """Return the leader's key and value. Raises ELECTION_NO_LEADER (CON-12)."""
        core = self._core
        with errors_as_unknown():
            await core.read_index()
            core.callers.check_again(call, request)
            key = await self._leader_key(call, request.name)
            core.callers.check_again(call, request)
            if key is None:
                raise EtcdError(ELECTION_NO_LEADER)
            return self._response(core.store.revision, core.store.get(key) or b"")

    async def _leader_key(self, call: Call, name: bytes) -> bytes | None:
        """Return the election leader's key, or None. The result is current when this returns."""
        store = self._core.store
        start, end = interval_of(name)

        def find() -> Steps[tuple[bytes | None, int]]:
            key = yield from first_created_steps(store, start, end)
            return key, store.revision

        while True:
            key, revision = await self._core.reader.search(call, find)
            if key is None and not store.index.count_live(start, end):
                return None
            if key is not None and 0 < created(store, key) <= revision:
                return key

    def _response(self, revision: int, key_value: bytes) -> bytes:
        kv = kv_pb2.KeyValue.FromString(key_value)
        return self._core.header(revision) + election_pb2.LeaderResponse(kv=kv).SerializeToString()

    async def observe(
        self, call: Call, requests: AsyncIterator[election_pb2.LeaderRequest], send: Send
    ) -> None:
        """Send the leader, then every later proclamation and leader, until the call ends (CON-13).

        A slow client misses what was compacted before it could be sent; it gets nothing twice.
        The call fails as soon as its user loses the permission or the password.
        """
        callers = self._core.callers
        request = await single_request(requests)
        await self._core.read_index_with_retry()
        with errors_as_unknown():
            check = callers.check_before_wait(call, *interval_of(request.name))

        def check_again() -> None:
            try:
                with errors_as_unknown():
                    check()
            except EtcdError as error:
                call.end(error.status)
            else:
                if user := callers.user_of(call):  # a token may be valid only from now on
                    callers.open_calls.file(recheck, user)

        recheck: Callable[[], None] = partial(contain, call, check_again)
        callers.open_calls.file(recheck, callers.user_of(call))
        try:
            await self._send_leaders(call, request.name, send)
        finally:
            callers.open_calls.discard(recheck)
            recheck = nothing  # breaks a reference cycle

    async def _send_leaders(self, call: Call, name: bytes, send: Send) -> None:
        core = self._core
        seen = (b"", 0)
        while True:
            key = await self._leader_key(call, name)
            watch = LocalWatch(core)
            try:
                # Nothing is applied between `_leader_key` and the start of the watch.
                if key is None:
                    watch.add(*interval_of(name))
                    await watch.responses()
                else:
                    watch.add(key)
                    seen = await self._follow(core.store.get(key) or b"", seen, watch, send)
            finally:
                watch.close()

    async def _follow(
        self, key_value: bytes, seen: tuple[bytes, int], watch: LocalWatch, send: Send
    ) -> tuple[bytes, int]:
        """Send one leader's proclamations until its key is deleted; return the last one sent."""
        current = kv_pb2.KeyValue.FromString(key_value)
        if (current.key, current.mod_revision) != seen:
            await send([self._response(self._core.store.revision, key_value)])
        seen = current.key, current.mod_revision
        while True:
            for response in await watch.responses():
                if response.canceled:
                    return seen
                for event in response.events:
                    if event.type == kv_pb2.Event.DELETE:
                        return seen
                    update = election_pb2.LeaderResponse(header=response.header, kv=event.kv)
                    # The watch batches revisions, and has the last of them in its header.
                    update.header.revision = event.kv.mod_revision
                    await send([update.SerializeToString()])
                    seen = event.kv.key, event.kv.mod_revision
