"""A queue of jobs, each claimed under a lease.

etcd counts all keys of a range, whatever its limit. So jobs are numbered, and a claim reads only
those from the oldest unfinished one to just after the last claimed one. Under the queue's name:

- ``jobs/NUMBER`` is a job, until it is complete. Each claim raises its version.
- The version of ``count`` is the next number.
- ``claims/NUMBER`` is under its worker's lease. Completing the job writes it a second time.
- ``head`` has the bounds of that read. It may lag behind.
- ``ids/ID`` has the number of a job that was put with an ID.
- ``idle`` is a lock. Only its holder watches for jobs, so a new job wakes one worker. If
  that worker dies, new jobs wait for its TTL, or for a busy worker to finish.

Other keys under the name are ignored. If one is in the place of a key above, the queue refuses it.
"""

from __future__ import annotations

import contextlib
import random
import re
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import grpc

from kvstore.client import collector, green
from kvstore.client.connection import Connection
from kvstore.client.errors import (
    LeaseLost,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    Unavailable,
    Unreachable,
)
from kvstore.client.kv import FIRST_BACKOFF_S, MAX_BACKOFF_S
from kvstore.client.lease import AsyncLease, require_ttl
from kvstore.client.lock import AsyncLock, deadline_of
from kvstore.client.recipes.waiting import foreign_key, prefix_of, wait_for_change
from kvstore.client.resource import opening
from kvstore.client.retries import MAX_PAUSE_S
from kvstore.client.runtime import Condition as Signal
from kvstore.client.txn import (
    Condition,
    Delete,
    Get,
    Key,
    Operation,
    Operations,
    Put,
    Txn,
    TxnResult,
)
from kvstore.client.values import Data, Entry, encode
from kvstore.system.clock import monotonic

if TYPE_CHECKING:
    from kvstore.client.async_client import AsyncClient


LOOK_AHEAD: Final = 16
"""How many jobs a claim reads past the last claimed one, since other workers may take some."""
ATTEMPTS: Final = 3
"""How many times a write is tried if its responses keep getting lost."""
_END: Final = 10**15
"""A number that no job reaches. Its leading zeros keep keys such as ``jobs/01`` out of a range."""
_HEAD: Final = re.compile(rb"(\d+) (\d+)")
_JITTER: Final = random.SystemRandom()


class AsyncJob[V](AsyncLock):
    """A claimed job. It is a lock, so its writes are fenced. `release` returns it to the queue."""

    def __init__(self, queue: AsyncQueue[V], lease: AsyncLease, number: int) -> None:
        self._queue = queue
        self._job = queue._key(b"jobs", number)
        self._data = b""
        super().__init__(queue._client._connection, self._job, lease)
        self.key = queue._key(b"claims", number)
        self.number = number
        self.attempt = 1
        """How many times the job has been claimed, including this time."""
        self._unknown: OutcomeUnknown | None = None
        """Set while an earlier `complete` may have been applied."""

    @property
    def payload(self) -> V:
        return self._queue._load(self._job, self._data)

    async def complete(self, *conditions: Condition, then: Operations[object] = ()) -> bool:
        """Atomically remove the job and run the operations in `then`. This releases the claim.

        Returns:
            whether the job was completed. If a condition fails, nothing is written, and you keep
            the claim.

        Raises:
            LockLost: the claim has ended, and this call wrote nothing.
            OutcomeUnknown: the client could not find out whether the job was completed. It is safe
                to call this method again. The retry returns True if either call completed the job.
                But if the claim has expired and the job is gone, the client cannot tell whether
                your call or another worker completed the job. The retry then raises
                `OutcomeUnknown` too.
        """
        claim = Key(self.key)
        ours = (claim.create_revision == self.revision, claim.version == 1)
        if not self._loss.may_be_alive() and not self._unknown:
            raise self._lost_error()
        writes = [Txn(then=then), Delete(self._job), Put(self.key, b"done", ignore_lease=True)]

        def is_pending(held: Entry[bytes] | None, *_: object) -> bool:
            return held is not None and (held.create_revision, held.version) == (self.revision, 1)

        client = self._queue._client
        keys = (self.key, self._job)
        try:
            entries, unknown = await _write_once(
                client, (*ours, *conditions), writes, keys, is_pending
            )
        except OutcomeUnknown as error:
            self._unknown = error
            raise
        unknown = self._unknown = unknown or self._unknown
        if entries is not None:
            held, job = entries
            if is_pending(held):
                return False
            is_ours = held is not None and held.create_revision == self.revision
            if unknown and not is_ours and job is None:  # this worker or a later one completed it
                raise unknown
            if not (unknown and is_ours):
                self._loss.set("another call has completed it" if is_ours else "its key is gone")
                raise self._lost_error()
        self._unknown = None
        self._loss.set("it was completed")
        self._loss.is_known = True  # even if a loss came first: the cluster has accepted the result
        await self.lease.close()
        return True

    def _lost_error(self) -> LockLost:
        return LockLost(f"job {self.number} is no longer claimed: {self.lost.reason}")


class AsyncQueue[V]:
    """A FIFO job queue. If a worker dies, its job is requeued after `ttl` seconds."""

    def __init__(
        self,
        client: AsyncClient,
        name: Data,
        ttl: float,
        load: Callable[[bytes, bytes], V],
        dump: Callable[[Any], Data],
    ) -> None:
        require_ttl(ttl)
        self._client = client
        self._name = name
        self._prefix = prefix_of(name)
        self._ttl = ttl
        self._load = load
        self._dump = dump
        self._count = self._prefix + b"count"
        self._head = self._prefix + b"head"
        self._next_number = 0
        self._pending_puts: dict[Connection, dict[Signal, int]] = {}
        """Per connection, and so per process: each pending `put` -> its thread. Oldest first."""

    def _key(self, kind: bytes, number: int) -> bytes:
        return b"%s%s/%020d" % (self._prefix, kind, number)

    def _numbered(self, kind: bytes, entries: list[Entry[bytes]]) -> list[Entry[bytes]]:
        """Leave out the keys that merely sort between ours, such as ``jobs/NUMBER/result``."""
        ours = re.compile(rb"%s%s/\d{20}" % (re.escape(self._prefix), kind))
        return [entry for entry in entries if ours.fullmatch(entry.key)]

    async def put(self, payload: V, *, id: Data | None = None) -> int:  # noqa: A002
        """Add a job and return its number. With an `id` that was used before, add nothing."""
        if id is not None and not encode(id, "job's id"):
            raise ValueError("the job's id must not be empty")
        ids = [] if id is None else [self._prefix + b"ids/" + encode(id)]
        data = self._dump(payload)
        connection = self._client._connection
        # Only one put can win each number, so the puts of this process run one at a time.
        waiters = self._pending_puts.setdefault(connection, {})
        waiter = connection.runtime.condition()
        thread = threading.get_ident()
        # A signal handler or the collector may have stopped the very put that this one waits for.
        has_threads = connection.runtime.api is grpc and green.must_delegate()
        if has_threads and (collector.is_running() or thread in waiters.copy().values()):
            return await self._append(data, ids)
        try:
            waiters[waiter] = thread
            await waiter.wait_for(lambda: [*waiters][:1] == [waiter], connection.settings.timeout_s)
            return await self._append(data, ids)
        finally:
            waiters.pop(waiter, None)
            for first in [*waiters][:1]:
                first.notify()

    async def _append(self, data: Data, ids: list[bytes]) -> int:
        client = self._client
        backoff_s = 0.0
        while True:
            number = self._next_number
            job = self._key(b"jobs", number)
            counter = Key(self._count)
            conditions = [counter.version == number, *(Key(key).missing for key in (job, *ids))]
            if number:  # the key may have been replaced since this object last read it
                conditions += [counter.value == b"", counter.lease == 0]
            writes = [Put(self._count), Put(job, data)]
            writes += [Put(key, b"%d" % number) for key in ids]
            entries, unknown = await _write_once(
                client, conditions, writes, (self._count, job, *ids), partial(_is_free, number)
            )
            if entries is None:
                self._next_number = number + 1
                return number
            count, occupant, *earlier = entries
            if unknown and not ids:  # the job with this number may be this caller's
                raise unknown
            self._next_number = next_number = _next_number(count)
            if earlier and (used := earlier[0]):
                if not used.value.isdigit() or int(used.value) >= next_number:
                    raise foreign_key(used.key, "queue")
                return int(used.value)
            if occupant and next_number == number:
                raise foreign_key(occupant.key, "queue")
            await client._connection.sleep(_JITTER.uniform(0, backoff_s))
            backoff_s = min(2 * backoff_s or FIRST_BACKOFF_S, MAX_BACKOFF_S)

    async def count(self) -> int:
        """Return the number of jobs that are not complete."""
        first = self._key(b"jobs", 0)
        end = self._key(b"jobs", _END)
        return (await self._client.get(first, range_end=end, count_only=True)).count

    @opening
    async def claim(self, *, timeout_s: float | None = None) -> AsyncJob[V]:
        """Wait for the oldest job that nobody has claimed. Raises LockTimeout."""
        deadline = deadline_of(timeout_s)
        reached = False
        while True:
            try:
                job, _ = await self._take()
                reached = True
                if job := job or (await self._wait(deadline) if monotonic() < deadline else None):
                    return job
            except (Unavailable, OutcomeUnknown, LeaseLost) as error:
                if isinstance(error, Unreachable) and not reached:  # the endpoints may be wrong
                    raise
                await self._client._connection.sleep(MAX_PAUSE_S)
            if monotonic() >= deadline:
                raise LockTimeout(f"no job of {self._name!r} was claimed within {timeout_s:g} s")

    async def _wait(self, deadline: float) -> AsyncJob[V] | None:
        client = self._client
        job = None
        async with contextlib.AsyncExitStack() as undo:
            with contextlib.suppress(LockTimeout, LockLost):  # a claim does not depend on `idle`
                timeout_s = deadline - monotonic()
                async with client.lock(
                    self._prefix + b"idle", ttl=self._ttl, timeout_s=timeout_s
                ) as idle:
                    while not job and not idle._loss and monotonic() < deadline:
                        job, revision = await self._take()
                        if job:
                            undo.push_async_callback(job.close)
                        else:
                            claims = self._prefix + b"claims/"
                            end = self._count + b"\0"
                            await wait_for_change(
                                client, claims, revision, idle._loss, deadline, range_end=end
                            )
            undo.pop_all()
        return job

    async def _take(self) -> tuple[AsyncJob[V] | None, int]:
        """Claim a job, or else return a revision at which none was free."""
        while True:
            bounds = await self._client.txn(then=[Get(self._head), Get(self._count)])
            head, count = bounds.results
            jobs, free = await self._read(*_bounds(head), _next_number(count))
            if not free:
                return None, bounds.revision
            async with contextlib.AsyncExitStack() as undo:
                lease = await undo.enter_async_context(self._client.lease(self._ttl))
                for entry in free:
                    if job := await self._claim(entry, lease, _number(jobs[0]), head):
                        undo.pop_all()
                        return job, 0

    async def _read(
        self, oldest: int, next_unclaimed: int, count: int
    ) -> tuple[list[Entry[bytes]], list[Entry[bytes]]]:
        """Return the first jobs, and those of them that are not claimed."""
        ahead = LOOK_AHEAD
        while True:
            ranges = [
                Get(
                    self._key(kind, oldest),
                    range_end=self._key(kind, next_unclaimed + ahead),
                    keys_only=True,
                )
                for kind in (b"jobs", b"claims")
            ]
            jobs, claims = (await self._client.txn(then=ranges)).results
            jobs = self._numbered(b"jobs", jobs)
            claimed = set(map(_number, self._numbered(b"claims", claims)))
            free = [entry for entry in jobs if _number(entry) not in claimed]
            if free or next_unclaimed + ahead >= count:
                return jobs, free
            ahead *= 4

    async def _claim(
        self, entry: Entry[bytes], lease: AsyncLease, oldest: int, head: Entry[bytes] | None
    ) -> AsyncJob[V] | None:
        job = AsyncJob(self, lease, _number(entry))
        _, next_unclaimed = _bounds(head)
        steps: list[Operation[Any]] = [
            Get(entry.key),
            Put(entry.key, ignore_value=True),
            Put(job.key, lease=lease),
            Put(self._head, b"%d %d" % (oldest, max(next_unclaimed, job.number + 1))),
        ]
        conditions = (
            Key(entry.key).create_revision == entry.create_revision,
            Key(job.key).missing,
            Key(self._head).create_revision == (head.create_revision if head else 0),
        )
        if not (result := await self._client.txn(*conditions, then=steps)):
            return None
        stored = result.results[0]
        job.revision = result.revision
        job._data = stored.value
        job.attempt = stored.version
        job._watch_own_key()
        return job


def _number(entry: Entry[bytes]) -> int:
    return int(entry.key.rpartition(b"/")[2])


def _next_number(count: Entry[bytes] | None) -> int:
    if count and (count.value or count.lease):
        raise foreign_key(count.key, "queue")
    return count.version if count else 0


def _bounds(head: Entry[bytes] | None) -> tuple[int, int]:
    """Return the numbers of the oldest unfinished job, and of the one after the last claimed."""
    if head is None:
        return 0, 0
    if not (numbers := _HEAD.fullmatch(head.value)):
        raise foreign_key(head.key, "queue")
    return int(numbers[1]), int(numbers[2])


def _is_free(number: int, count: Entry[bytes] | None, *new_keys: Entry[bytes] | None) -> bool:
    return (count.version if count else 0) == number and not any(new_keys)


async def _write_once(
    client: AsyncClient,
    conditions: Sequence[Condition],
    writes: Sequence[Operation[object]],
    keys: Sequence[bytes],
    is_pending: Callable[..., bool],
) -> tuple[list[Entry[bytes] | None] | None, OutcomeUnknown | None]:
    """Run a transaction whose writes make its conditions false, so that it may be repeated.

    Args:
        is_pending: given the entries of `keys`, whether the transaction can still be applied.

    Returns:
        The entries (None if the transaction was applied), and the last `OutcomeUnknown`, if any.
    """
    reads = [Get(key) for key in keys]
    unknown = None
    try:
        for _ in range(ATTEMPTS):
            try:
                result: TxnResult[Any] = await client.txn(*conditions, then=writes, otherwise=reads)
                return None if result else result.results, unknown
            except OutcomeUnknown as error:
                unknown = error
            if not is_pending(*(entries := (await client.txn(then=reads)).results)):
                return entries, unknown
    except Unavailable:
        if unknown is None:
            raise
    assert unknown is not None
    raise unknown
