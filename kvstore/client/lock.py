"""Locks, with the keys that etcdctl and etcd's Go client use (CON-02, 04, 05).

Each contender writes ``name/<its lease ID in hex>``. The oldest key under ``name/`` holds the
lock, and every other contender watches only the one before it.
"""

import contextlib
import math
import re
import threading
from collections.abc import Callable
from typing import Any, Final, Self

from kvstore.client import worker
from kvstore.client.background import keep_going
from kvstore.client.connection import Connection
from kvstore.client.errors import (
    ClientError,
    Closed,
    LeaseLost,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    Unavailable,
    is_unforeseen,
)
from kvstore.client.kv import AsyncKV
from kvstore.client.lease import AsyncLease, Leases
from kvstore.client.loss import TRUSTED
from kvstore.client.policy import policy_of
from kvstore.client.resource import Resource
from kvstore.client.retries import MAX_PAUSE_S
from kvstore.client.runtime import log
from kvstore.client.txn import Delete, Key
from kvstore.client.values import Data, encode
from kvstore.client.watch import Watch
from kvstore.client.watcher import wait_for_event
from kvstore.pb import kv_pb2, rpc_pb2
from kvstore.system.clock import monotonic

UNWATCHED_S: Final = 0.1
"""Delay before a holder starts watching its own key, so that a brief hold needs no watch."""
_LEASE_ID: Final = re.compile(rb"-?[1-9a-f][0-9a-f]{0,15}")
_OPERATIONS: Final = {"KV/Put": "put", "KV/DeleteRange": "delete_range", "KV/Txn": "txn"}


def deadline_of(timeout_s: float | None) -> float:
    try:
        return math.inf if timeout_s is None else monotonic() + timeout_s
    except TypeError:
        raise TypeError(f"timeout_s must be a number of seconds, not {timeout_s!r}") from None


def is_contender(kv: kv_pb2.KeyValue, name: Data) -> bool:
    """Return whether a key under a name is a contender's, and not data or a longer name's.

    A contender creates its key under the lease that the key names. Only a later write can move it.
    """
    lease = kv.key.removeprefix(encode(name) + b"/")
    if kv.lease and lease in (b"%x" % kv.lease, b"%d" % kv.lease):  # Node's etcd3 uses decimal
        return True
    return kv.version > 1 and bool(_LEASE_ID.fullmatch(lease))


async def find_key(
    connection: Connection, name: Data, order: str, **fields: Any
) -> tuple[kv_pb2.KeyValue | None, int]:
    """Return the oldest (ASCEND) or newest (DESCEND) key under a name, and the read's revision.

    A contender waits for every older key, even another program's, as etcd's contenders do.
    """
    response = await AsyncKV(connection).get(
        encode(name) + b"/", prefix=True, sort_target="CREATE", sort_order=order, limit=1, **fields
    )
    return response.kvs[0] if response.kvs else None, response.header.revision


class AsyncLock(AsyncKV, Resource):
    """A held lock. Writes through it are fenced: once the lock is lost, they raise LockLost."""

    def __init__(self, connection: Connection, name: Data, lease: AsyncLease) -> None:
        super().__init__(connection)
        self._name = name
        self._entered = threading.Lock()
        self._hint = ""
        self._unchecked_since = math.inf
        """When unexpected errors began to prevent the check that its key exists."""
        self.lease = lease
        self.lost = lease.lost
        self._loss = lease._loss
        self.key = b"%s/%x" % (encode(name), lease.id)
        self.revision = 0
        """A fencing token for other systems: every later holder has a higher one."""

    async def release(self) -> None:
        """Release the lock. In an outage, the client keeps trying in the background.

        Raises:
            LockLost: the lock had been lost, and you had not seen that. Nothing is left to release.
        """
        await self.close()
        self._require_success()

    async def _close(self) -> None:
        await self.lease._close()
        if self.lease._revoked and self.revision:
            await self._delete_own_key()

    async def _delete_own_key(self) -> None:
        """Delete the key if a put has detached it from the lease, or it would block forever."""
        kv = AsyncKV(self._connection)
        ours = Key(self.key).create_revision == self.revision
        try:
            if await kv.txn(ours):
                await kv.txn(ours, then=Delete(self.key))
        except ClientError as error:
            text = "the key %r may have outlived its lease: %s"
            worker.log_in_caller(log.info, text, self.key, error)

    async def __aenter__(self) -> Self:
        if not self._entered.acquire(blocking=False):
            raise RuntimeError("a lock is held once: call lock() again for each `with`")
        return self

    def _require_success(self) -> None:
        # A forked child has lost nothing. Only the lease still has the parent's connection there.
        if self._loss.is_news() and not self.lease._connection.inherited:
            raise self._lost_error()

    async def _send(self, name: str, request: Any) -> Any:
        if policy_of(name, request).repeatable:
            return await super()._send(name, request)
        if self._loss.may_be_alive():
            operation = _OPERATIONS[name]
            fenced = rpc_pb2.TxnRequest(
                compare=[(Key(self.key).create_revision == self.revision).compare],
                success=[{f"request_{operation}": request}],
            )
            outer = await super()._send("KV/Txn", fenced)
            if outer.succeeded:
                response = getattr(outer.responses[0], f"response_{operation}")
                response.header.CopyFrom(outer.header)
                return response
            self._loss.set("its key was deleted")
        raise self._lost_error()

    def _lost_error(self) -> LockLost:
        return LockLost(f"{self._name!r} is no longer held: {self.lost.reason}")

    @classmethod
    async def _acquire(
        cls,
        leases: Leases,
        name: Data,
        value: Data,
        ttl: float,
        timeout_s: float | None,
        new: Callable[[AsyncLease], Self] | None = None,
    ) -> Self:
        """Queue up and wait. A contender that loses its key in an outage queues up again."""
        if not encode(name, "name"):
            raise ValueError("the name must not be empty")
        value = encode(value, "value")
        deadline = deadline_of(timeout_s)
        connection = leases.connection
        lock = None
        while True:
            try:
                lease = await leases.grant(ttl)
                lock = new(lease) if new else cls(connection, name, lease)
                async with contextlib.AsyncExitStack() as undo:
                    undo.push_async_callback(lock.close)
                    if await lock._wait_in_line(value, deadline):
                        lock._watch_own_key()
                        undo.pop_all()  # only now, since no thread may be left to start
                        return lock
            except Unavailable, OutcomeUnknown, LeaseLost:
                if lock is None:  # it never reached the cluster: the endpoints may be wrong
                    raise
            if monotonic() >= deadline:
                text = f"{name!r} was not acquired within {timeout_s:g} s"
                raise LockTimeout(text, hint=lock._hint if lock else "")
            await connection.sleep(MAX_PAUSE_S)

    async def _wait_in_line(self, value: bytes, deadline: float) -> bool:
        put = await AsyncKV(self._connection).put(self.key, value, lease=self.lease)
        self.revision = put.header.revision
        while not self._loss:
            try:
                ahead, revision = await find_key(
                    self._connection, self._name, "DESCEND", max_create_revision=self.revision - 1
                )
                if ahead is None:
                    if revision != self.revision:
                        await self._check_own_key()
                    return not self._loss
                self._hint = ""
                if not ahead.lease:
                    self._hint = f"it waits for {ahead.key!r}, which has no lease and never expires"
                if monotonic() < deadline:
                    if self._hint:
                        text = "%r may never be acquired: %s"
                        worker.log_in_caller(log.warning, text, self._name, self._hint)
                    await self._wait_for_deletion(ahead.key, revision, deadline)
            except Unavailable:
                await self._connection.sleep(MAX_PAUSE_S)
            if monotonic() >= deadline:
                break
        return False

    async def _check_own_key(self) -> int:
        """Set `lost` if the key is gone. Return the revision of the read."""
        response = await self.get(self.key)
        if not response.kvs or response.kvs[0].create_revision != self.revision:
            self._loss.set("its key was deleted")
        return response.header.revision

    async def _wait_for_deletion(self, key: bytes, revision: int, deadline: float) -> None:
        """Return when the key may be gone, when the lease is lost, or at the deadline."""
        watch = Watch(self._connection, key=key, start_revision=revision + 1, filters=["NOPUT"])

        async def interrupt() -> None:
            while not watch.closed and (left_s := deadline - monotonic()) > 0:
                if await self._loss.wait(min(left_s, self.lease.ttl)):
                    break
            watch.close()

        self._connection.runtime.spawn(interrupt(), lambda _: watch.close())
        with contextlib.suppress(Closed):
            await wait_for_event(watch)

    def _watch_own_key(self) -> None:
        def abort(cause: str) -> None:
            self._loss.abort(f"the lock's key cannot be watched, because {cause}")

        what = f"watching the key {self.key!r}"
        task = keep_going(self._connection, what, self._watch_until_lost)
        self._connection.runtime.spawn(task, abort)

    async def _watch_until_lost(self) -> None:
        pause_s = UNWATCHED_S
        while not await self._loss.wait(pause_s):
            try:
                revision = await self._check_own_key()
                pause_s = 0
                self._unchecked_since = math.inf
                if not self._loss:
                    await self._wait_for_deletion(self.key, revision, math.inf)
            except Unavailable:
                pause_s = MAX_PAUSE_S
            except Exception as error:
                is_final = isinstance(error, ClientError) and not is_unforeseen(error)
                # The key may be gone, so trust it no longer than a lease that is not renewed.
                self._unchecked_since = min(self._unchecked_since, monotonic())
                is_overdue = monotonic() > self._unchecked_since + TRUSTED * self.lease.ttl
                if not is_final and not is_overdue:
                    raise
                self._loss.set(f"its key cannot be watched: {error}")
