"""The waiter keys of locks and elections: how to write one, and how to delete it safely.

A key belongs to a lease, not to a call (CON-04). A client that cancelled a call, or got no
response, retries through another member. An impatient client asks two members at once and drops the
slower call. These calls share a key without knowing of each other. A call that is cancelled must
delete the key, or it blocks everyone queued after it (CON-06). But it must not delete a key that
another call still needs, least of all if that call's client was granted the lock. All members know
the revision of the key's last write, so they can follow these rules:

1. A call that finds no key writes it. A call that finds a key writes it again and keeps its
position.
2. A call that is cancelled writes nothing more. Once it knows the outcome of its last write, it
   deletes the key if that write is still the last one.
3. It keeps the key, however, if another call had written the key earlier and the key was first in
   the queue then: that call's client may hold the lock.
4. A call at the head of the queue writes the key again, unless its own write is the last one.

So a lock that is held stays held. Because of rule 4, calls that wrote the key before the grant are
no longer its last writers. Calls that write it after the grant find it first in the queue. Calls of
one member count as one: the last one cancelled decides, unless another of them was granted the
lock.

The trade-off: if it is uncertain whether anyone still wants a key, the key stays until its lease
ends. This happens when a member dies with its calls, when the write whose outcome a call awaits
arrives in a snapshot, and when a call is cancelled just after it found the key first in the queue.
Also, a waiting call fails if a later call with the same lease is cancelled at another member.
"""

import asyncio
from dataclasses import dataclass
from functools import partial

from kvstore.api.errors import STOPPED, Code, EtcdError
from kvstore.pb import kv_pb2, rpc_pb2
from kvstore.server.apply.quota import txn_cost
from kvstore.server.client_port.calls import Call
from kvstore.server.containment import contain
from kvstore.server.mvcc.creation import created, last_created_before_steps, modified
from kvstore.server.mvcc.keyvalue import length_delimited
from kvstore.server.node.request import Kind
from kvstore.server.services.core import Core

RETRY_S = 0.2
"""Pause before a retry, seconds."""

LEASE_CHECK_S = 5.0
"""How often to check whether the lease of an overdue write still exists, seconds."""

_TRANSIENT = frozenset((Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.UNKNOWN))
"""Codes of errors after which a request may have been carried out, or may succeed if retried."""


def is_transient(error: EtcdError) -> bool:
    return error.code in _TRANSIENT and error.status != STOPPED


def interval_of(name: bytes) -> tuple[bytes, bytes]:
    """Return the half-open interval of a queue's keys: all that begin with ``<name>/``."""
    return name + b"/", name + b"0"  # the byte after "/" is "0"


def key_of(name: bytes, lease: int) -> bytes:
    """Return a waiter key: the lease id in lower-case hex, unpadded, maybe negative (CON-02)."""
    return name + b"/%s" % f"{lease:x}".encode()


@dataclass(slots=True, eq=False)
class KeyState:
    """The state that this member's active calls for one waiter key share."""

    calls: int = 0
    written: int = 0
    """Revision of the last write by these calls; 0 before the first."""
    found_first: bool = False
    """Whether another call wrote the key earlier, when it may have been first in the queue."""
    granted: bool = False
    """Whether one of these calls has won the lock or election."""

    def wrote(self, revision: int, before: int) -> None:
        """Note a write. `before` is the revision of the previous write, 0 for a new key."""
        if not before:
            self.found_first = self.granted = False
        elif before != self.written:
            self.found_first = True
        self.written = revision


@dataclass(slots=True, eq=False)
class Waiter:
    """One call that waits in the queue of a lock or election."""

    call: Call
    name: bytes
    key: bytes
    lease: int
    session: bool
    """Whether the lease was granted just for this call, so that no other client knows it."""
    key_state: KeyState
    revision: int = 0
    """Revision that created the key; 0 until the key is known to exist."""
    header: bytes = b""
    """Header field of the response that reported `revision`."""
    outcome: asyncio.Future[bytes] | None = None
    """Outcome of this call's last write."""


class Waiters:
    """Writes and deletes the waiter keys of this member's calls."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._key_states: dict[bytes, KeyState] = {}
        self._leaving: set[asyncio.Task[None]] = set()

    def begin(self, call: Call, name: bytes, lease: int, *, session: bool) -> Waiter:
        """Register a call as a waiter, until `end` is called."""
        key = key_of(name, lease)
        key_state = self._key_states.setdefault(key, KeyState())
        key_state.calls += 1
        return Waiter(call, name, key, lease, session, key_state)

    def end(self, waiter: Waiter, *, granted: bool, stopped: bool) -> None:
        """Unregister a waiter. Unless it has won, clean up its key in the background.

        `stopped` means that the call ended because this member is shutting down.
        """
        key_state = waiter.key_state
        key_state.calls -= 1
        if not key_state.calls:
            del self._key_states[waiter.key]
        if granted:
            key_state.granted = True
            return
        if stopped and not waiter.session:
            return
        task = asyncio.ensure_future(self._leave(waiter))
        self._leaving.add(task)
        task.add_done_callback(self._leaving.discard)

    def holds(self, waiter: Waiter) -> bool:
        """Return whether the key is still the one created for this waiter."""
        return created(self._core.store, waiter.key) == waiter.revision

    # Joining a queue.

    async def take(self, waiter: Waiter, value: bytes | None) -> None:
        """Write the waiter key. An existing key of the lease keeps its position (CON-04).

        Args:
            value: new value of the key. None keeps the value of an existing key and leaves a new
                one empty.

        Raises:
            EtcdError: LEASE_NOT_FOUND for an unknown lease, and any error of a transaction.
        """
        current: kv_pb2.KeyValue | None = None
        while True:
            response = await self._write(waiter, current.mod_revision if current else 0, value)
            if response.succeeded:
                break
            current = next(iter(response.responses[0].response_range.kvs), None)
            if (
                current
                and current.mod_revision == waiter.key_state.written
                and value in (None, current.value)
            ):
                break  # written by another call of this member, which is still active
        waiter.revision = current.create_revision if current else response.header.revision
        waiter.header = length_delimited(b"\n", response.header.SerializeToString())

    async def confirm(self, waiter: Waiter) -> bool:
        """At the head of the queue, make sure that no other call deletes the key (rule 4).

        Returns:
            False if the key had to be written, or could not be: check again whether it exists.
        """
        mod_revision = modified(self._core.store, waiter.key)
        if mod_revision == waiter.key_state.written:
            return True
        try:
            await self._write(waiter, mod_revision, None)
        except EtcdError as error:
            if not is_transient(error):
                raise
            await asyncio.sleep(RETRY_S)
        return False

    async def _write(self, waiter: Waiter, before: int, value: bytes | None) -> rpc_pb2.TxnResponse:
        """Write the key if its last write was at revision `before`; 0 means it must not exist.

        The write may still happen after the call is cancelled; `Waiter.outcome` reports that.
        """
        core = self._core
        key = waiter.key
        put = rpc_pb2.PutRequest(key=key, value=value or b"", lease=waiter.lease)
        put.ignore_value = bool(before) and value is None
        compare = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.MOD, mod_revision=before)
        get = rpc_pb2.RangeRequest(key=key)
        request = rpc_pb2.TxnRequest(
            compare=[compare],
            success=[rpc_pb2.RequestOp(request_put=put)],
            failure=[rpc_pb2.RequestOp(request_range=get)],
        )
        if core.member.quota.exceeded(txn_cost(request)):
            await core.no_space()
        response, waiter.outcome = core.follow(Kind.TXN, request.SerializeToString(), waiter.call)
        record = partial(contain, waiter.call, _record_write, waiter.key_state, before)
        waiter.outcome.add_done_callback(record)
        try:
            return rpc_pb2.TxnResponse.FromString(await response)
        finally:
            del response  # avoids a reference cycle through an exception's traceback

    # Leaving a queue.

    async def _leave(self, waiter: Waiter) -> None:
        await self._core.scheduler.turn()
        if waiter.session:
            # Revoking the lease deletes the key and makes a write in flight fail.
            revoke = rpc_pb2.LeaseRevokeRequest(ID=waiter.lease)
            await self._propose_with_retry(Kind.LEASE_REVOKE, revoke.SerializeToString())
            return
        await self._outcome(waiter)
        await asyncio.sleep(0)  # a write that has only just ended is recorded by a callback
        if await self._removable(waiter):
            delete = rpc_pb2.DeleteRangeRequest(key=waiter.key)
            unchanged = rpc_pb2.Compare(
                key=waiter.key,
                target=rpc_pb2.Compare.MOD,
                mod_revision=waiter.key_state.written,
            )
            request = rpc_pb2.TxnRequest(
                compare=[unchanged], success=[rpc_pb2.RequestOp(request_delete_range=delete)]
            )
            await self._propose_with_retry(Kind.TXN, request.SerializeToString())

    async def _outcome(self, waiter: Waiter) -> None:
        """Wait until the last write has happened or no longer can, however long that takes."""
        core = self._core
        outcome = waiter.outcome
        while outcome is not None and not outcome.done():
            if (await asyncio.wait((outcome,), timeout=LEASE_CHECK_S))[0]:
                return
            try:
                await core.read_index()
            except EtcdError:
                continue
            if not core.lessor.exists(waiter.lease):
                outcome.cancel()

    async def _removable(self, waiter: Waiter) -> bool:
        key_state = waiter.key_state
        store = self._core.store
        older = b""
        find = partial(last_created_before_steps, store, *interval_of(waiter.name))
        while (
            not (key_state.calls or key_state.granted)
            and modified(store, waiter.key) == key_state.written
        ):
            if not key_state.found_first:
                return bool(key_state.written)
            revision = created(store, waiter.key)
            if 0 < created(store, older) < revision:
                return True
            # The store may change during the search, so the loop checks everything again.
            predecessor = await self._core.reader.search(None, partial(find, revision))
            if predecessor is None:
                break
            older = predecessor
        return False

    async def _propose_with_retry(self, kind: Kind, body: bytes) -> None:
        """Propose until it is carried out: a leftover key would block everyone queued after it."""
        while True:
            try:
                await self._core.propose(kind, body)
            except EtcdError as error:
                if is_transient(error):
                    await asyncio.sleep(RETRY_S)
                    continue
            return


def _record_write(key_state: KeyState, before: int, outcome: asyncio.Future[bytes]) -> None:
    if outcome.cancelled() or outcome.exception() is not None:
        return
    response = rpc_pb2.TxnResponse.FromString(outcome.result())
    if response.succeeded:
        key_state.wrote(response.header.revision, before)
