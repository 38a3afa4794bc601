"""Shared by all services: access to the member core, and futures for its responses.

The core calls its callbacks in the middle of its own work, where an exception is fatal. So each
callback is bound to `contain`, with the call or the future that waits for it.
"""

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from time import perf_counter
from typing import Any

from kvstore.api.errors import (
    NO_SPACE,
    TIMEOUT,
    TIMEOUT_DUE_TO_CONNECTION_LOST,
    TIMEOUT_DUE_TO_LEADER_FAIL,
    USER_EMPTY,
    EtcdError,
    Status,
)
from kvstore.server.auth.tokens import Identity
from kvstore.server.client_port.calls import Call, Timing
from kvstore.server.containment import contain
from kvstore.server.lease.lessor import Lessor
from kvstore.server.membership.cluster import Cluster
from kvstore.server.mvcc.store import Store
from kvstore.server.node.as_user import SERVER, UNCHECKED, encode_as
from kvstore.server.node.lease_keeper import LeaseKeeper
from kvstore.server.node.member import Member
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.server.peer.transport import Replied
from kvstore.server.scheduling.scheduler import Scheduler
from kvstore.server.services.callers import Callers
from kvstore.server.services.reader import Reader
from kvstore.server.watch.hub import WatchHub

_INDEFINITE = frozenset((TIMEOUT, TIMEOUT_DUE_TO_LEADER_FAIL, TIMEOUT_DUE_TO_CONNECTION_LOST))
"""Errors after which a request may still be applied (GEN-10)."""


PeerCall = Callable[[int, int, bytes, float], Awaitable[bytes]]
"""(member id, method, payload, timeout in seconds) -> response."""


@dataclass(slots=True)
class Core:
    """The services' handle on the member: its state, proposals and linearizable reads."""

    member: Member
    store: Store
    lessor: Lessor
    leases: LeaseKeeper
    hub: WatchHub
    cluster: Cluster
    peer_call: PeerCall
    start_peer_call: Callable[[int, int, bytes, Replied], Callable[[], None]]
    """See `PeerTransport.start_call`."""
    soon: Callable[[Callable[[], object]], None]
    """See `WriteCoalescer.soon`."""
    loop: asyncio.AbstractEventLoop
    random: random.Random
    max_txn_ops: int
    max_txn_keys: int
    request_timeout_s: float
    election_s: float
    timings: dict[Kind, Timing] = field(default_factory=lambda: {kind: Timing() for kind in Kind})
    """Duration of proposals, from here to their response, by kind."""
    reader: Reader = field(init=False)
    scheduler: Scheduler = field(init=False)
    callers: Callers = field(init=False)

    def __post_init__(self) -> None:
        self.scheduler = self.member.scheduler
        self.reader = Reader(self.loop, self.scheduler)
        users = self.member.applier.users
        self.callers = Callers(users, self.read_index, lambda: self.member.applied_index)

    def header(self, revision: int) -> bytes:
        """Return the header field of a response that does not come from the log."""
        member = self.member
        return member.header.encode(revision, member.machine.applied_entry_term)

    async def confirm(self, call: Call, request: Any) -> None:
        """Catch up with the leader, then authorize the caller with current permissions.

        Raises:
            EtcdError: see `read_index` and `Callers.check`.
        """
        await self.read_index()
        self.callers.check(call, request)

    async def admit(self, call: Call, request: Any) -> bool:
        """Like `confirm`, but without a leader use the local permissions, which may be stale.

        This lets the only surviving member serve a backup. This check is too weak for anything that
        takes effect once a leader is back.

        Returns:
            Whether this member has caught up, so that the check was as good as `confirm`.

        Raises:
            EtcdError: see `Callers.check`.
        """
        has_caught_up = await self.try_to_catch_up()
        self.callers.check(call, request)
        return has_caught_up

    async def admit_backup(self, call: Call, request: Any) -> None:
        """Like `admit`, but a call that requires a leader gets no backup that may be stale."""
        await (self.confirm if call.hasleader else self.admit)(call, request)

    async def try_to_catch_up(self) -> bool:
        """Catch up with the leader, if there is one that answers. Return whether there was."""
        if await self.finds_leader():
            with contextlib.suppress(EtcdError):
                await self.read_index()
                return True
        return False

    async def finds_leader(self) -> bool:
        """Return whether this member has a leader, once any failover has ended."""
        if (failover := self.await_failover()) is not None:
            await failover
        return bool(self.member.raft.leader)

    def await_failover(self) -> asyncio.Future[None] | None:
        """Return a future for the end of a failover, if one is under way (`node.failover`)."""
        if not self.member.failover.is_under_way:
            return None
        future: asyncio.Future[None] = self.loop.create_future()
        self.member.failover.wait(_callback(_resolve_read, future, None))
        return future

    def no_space(self) -> asyncio.Future[bytes]:
        """Answer a write that exceeds the quota: NO_SPACE, once the alarm is raised (MNT-15)."""
        future: asyncio.Future[bytes] = self.loop.create_future()
        self.member.quota.alarm(_callback(_resolve, future, NO_SPACE))
        return future

    def propose_call(self, call: Call, kind: Kind, caller: Identity | None = None) -> int:
        """Propose a call's request unchanged, and reply once this member has applied it.

        Returns the proposal's request id. `caller` is the authenticated user, if the fast path has
        already identified one.
        """
        call.timing = self.timings[kind]
        body = call.body
        if caller is not None:
            kind, body = Kind.AS_USER, encode_as(caller, kind, body)
        elif self.callers.on or call.common_name:
            kind, body = self._with_caller(kind, body, call)
        call.proposed = True
        return self.member.propose(kind, body, partial(contain, call, call.reply), call.is_over)

    def _with_caller(self, kind: Kind, body: bytes, call: Call | None) -> tuple[Kind, bytes]:
        """Wrap an entry with the caller's identity. Without a call, the caller is the server.

        While authentication is off, only the server and certificate users are named. It may be on
        when the entry is applied, and these callers cannot recover from a denial by logging in.
        """
        identity = SERVER
        if not self.callers.on:
            if call is not None:
                if not call.common_name or call.credentials is not None:
                    return kind, body
                identity = Identity(call.common_name, UNCHECKED)
            return Kind.AS_USER, encode_as(identity, kind, body)
        if call is not None:
            caller = self.callers.identify(call)
            if caller is None:
                raise EtcdError(USER_EMPTY)
            identity = caller
            if identity.revision > self.callers.revision:  # our permissions may be stale
                identity = Identity(identity.user, UNCHECKED)
        return Kind.AS_USER, encode_as(identity, kind, body)

    def propose(self, kind: Kind, body: bytes, call: Call | None = None) -> asyncio.Future[bytes]:
        """Replicate a request. The future yields the encoded response once it is applied here.

        `call` is None for the server's own requests.
        """
        future: asyncio.Future[bytes] = self.loop.create_future()
        timing = self.timings[kind]
        kind, body = self._with_caller(kind, body, call)
        if call is not None:
            call.proposed = True
        self.member.propose(
            kind,
            body,
            _callback(_resolve_timed, future, timing, perf_counter()),
            future.done,
        )
        return future

    def follow(
        self, kind: Kind, body: bytes, call: Call
    ) -> tuple[asyncio.Future[bytes], asyncio.Future[bytes]]:
        """Replicate a request whose outcome matters even after its caller has given up.

        Returns:
            (response, outcome). The response is as for `propose`. The outcome is the same, except
            that after a timeout it keeps waiting until the request is applied. Cancel the outcome
            to stop that.
        """
        response: asyncio.Future[bytes] = self.loop.create_future()
        outcome: asyncio.Future[bytes] = self.loop.create_future()
        respond = partial(_resolve_timed, response, self.timings[kind], perf_counter())
        kind, body = self._with_caller(kind, body, call)

        def done(result: Result) -> None:
            if not isinstance(result, bytes) and result in _INDEFINITE:
                self.member.listen(request_id, _callback(_resolve, outcome))
                outcome.add_done_callback(lambda _: self.member.forget(request_id))
            else:
                _resolve(outcome, result)
            respond(result)

        call.proposed = True
        callback = partial(contain, _Awaited(response, outcome), done)
        request_id = self.member.propose(kind, body, callback, response.done)
        return response, outcome

    def renew(self, lease_ids: Sequence[int]) -> asyncio.Future[list[int]]:
        """Renew leases as leader; the future yields the results of `Lessor.renew`."""
        future: asyncio.Future[list[int]] = self.loop.create_future()
        self.leases.renew(lease_ids, _callback(_resolve_renewals, future))
        return future

    async def change(
        self,
        kind: Kind,
        body: bytes,
        call: Call | None,
        request: Any,
        *,
        has_caught_up: bool = False,
    ) -> bytes:
        """Replicate a membership change. Only the caller's own timeout applies (CLU-15).

        Its entry names no user, so this is the last check of the caller. Pass `has_caught_up` only
        if nothing was awaited since: it saves two round trips, which matter on slow links.
        """
        if not has_caught_up:
            await self.read_index_with_retry()
        if call is not None:
            self.callers.check(call, request)
            call.proposed = True
        future: asyncio.Future[bytes] = self.loop.create_future()
        request_id = self.member.propose_change(kind, body, _callback(_resolve, future))
        try:
            return await future
        finally:
            self.member.changes.forget(request_id)
            del future  # avoids a reference cycle through an exception's traceback

    def compacted(self) -> asyncio.Future[bytes]:
        """Return a future that is done once no physical compaction is running here (CMP-07)."""
        future: asyncio.Future[bytes] = self.loop.create_future()
        self.member.wait_compacted(_callback(_resolve, future))
        return future

    def between_entries[T](self, read: Callable[[], T]) -> asyncio.Future[T]:
        """Call `read` as soon as no entry is half applied. The future yields its outcome."""
        future: asyncio.Future[T] = self.loop.create_future()
        self.member.machine.between_entries(_callback(_resolve_with, future, read))
        return future

    def read_index(self) -> asyncio.Future[None]:
        """Return a future that is done once a linearizable read may be served locally (RFT-01)."""
        future: asyncio.Future[None] = self.loop.create_future()
        self.member.read_index(_callback(_resolve_read, future))
        return future

    def local_read(self) -> asyncio.Future[None]:
        """Return a future that is done once a serializable read or a new watch may be served."""
        future: asyncio.Future[None] = self.loop.create_future()
        self.member.local_reads.add(_callback(_resolve_read, future))
        return future

    async def read_index_with_retry(self) -> None:
        """Like `read_index`, but keep waiting while there is no leader.

        Raises EtcdError: STOPPED.
        """
        while True:
            try:
                return await self.read_index()
            except EtcdError as error:
                if error.status != TIMEOUT:
                    raise


class _Awaited:
    """The futures that a callback should resolve (`containment.Owner`)."""

    __slots__ = ("_futures",)

    def __init__(self, *futures: asyncio.Future[Any]) -> None:
        self._futures = futures

    def abort(self) -> None:
        for future in self._futures:
            if not future.done():
                future.set_exception(RuntimeError("the member's response was lost"))


def _callback(
    resolve: Callable[..., None], future: asyncio.Future[Any], *arguments: object
) -> Callable[..., None]:
    """Bind a function that resolves a future. If the function fails, so does the future."""
    return partial(contain, _Awaited(future), resolve, future, *arguments)


def _resolve_timed(
    future: asyncio.Future[bytes], timing: Timing, began: float, result: Result
) -> None:
    took = perf_counter() - began
    (timing.ok if isinstance(result, bytes) else timing.failed).observe(took)
    _resolve(future, result)


def _resolve(future: asyncio.Future[bytes], result: Result) -> None:
    if future.done():
        return
    if isinstance(result, bytes):
        future.set_result(result)
    else:
        future.set_exception(EtcdError(result))


def _resolve_with[T](future: asyncio.Future[T], read: Callable[[], T]) -> None:
    if not future.done():
        try:
            future.set_result(read())
        except EtcdError as error:
            future.set_exception(error)


def _resolve_renewals(future: asyncio.Future[list[int]], result: list[int] | Status) -> None:
    if future.done():
        return
    if isinstance(result, list):
        future.set_result(result)
    else:
        future.set_exception(EtcdError(result))


def _resolve_read(future: asyncio.Future[None], error: Status | None) -> None:
    if future.done():
        return
    if error is None:
        future.set_result(None)
    else:
        future.set_exception(EtcdError(error))
