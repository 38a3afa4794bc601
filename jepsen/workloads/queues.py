"""Clients of the Lock and Election services; see `checkers.queues`."""

from __future__ import annotations

import asyncio
import contextlib
from abc import abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

from jepsen.chaos.client import Connection, Failed
from jepsen.chaos.recorder import Recorder, blank
from jepsen.checkers.queues import ELECTION, LOCK_SERVICE, check_queue
from jepsen.history import Op, Outcome
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from kvstore.api import errors
from kvstore.client import prefix_end
from kvstore.pb.election_pb2 import LeaderKey
from kvstore.pb.kv_pb2 import KeyValue

TTLS_S: Final = (2, 3, 4)
"""Nobody renews a lease. They differ, so that waiters expire behind a holder that is cut off."""
LEAVES_AT_ONCE: Final = 0.7
"""Share of the holders that release at once, so that the queue moves on while a member lags. The
others release in their next step, through any member."""
REVOKES_A_WAITER: Final = 0.2
"""Share of the holders that revoke the lease of a waiter."""
OBSERVE_S: Final = 3.0
"""How long a stream of Observe lasts: about as long as a fault."""
_REFUSALS: Final = (
    errors.LEASE_NOT_FOUND.message,
    errors.LOCK_SESSION_EXPIRED.message,
    errors.ELECTION_NOT_LEADER.message,
    errors.ELECTION_NO_LEADER.message,
)
"""Errors that say something about the queue, and so are recorded as answers."""


@dataclass(frozen=True, slots=True)
class _Calls:
    """The recorded calls of one client to one member. The queue has the workload's name."""

    recorder: Recorder
    name: str
    client: int
    connection: Connection

    def blank(self, f: str, key: str = "", value: Any = None) -> Op:
        return blank(self.client, self.name, f, key or self.name, value, self.connection.name)

    async def run(
        self, op: Op, result: Callable[[Any], Any] = bool, refused: Any = False, **fields: Any
    ) -> Op:
        """Call the operation's RPC. `result` turns the response into the operation's result."""

        async def call(op: Op) -> None:
            try:
                response = await self.connection.call("range" if op.f == "list" else op.f, **fields)
            except Failed as failure:
                if not str(failure).endswith(_REFUSALS):
                    raise
                op.result = refused
            else:
                op.result, op.revision = result(response), response.header.revision

        return await self.recorder.op(op, call)

    async def queue(self, revision: int = 0) -> list[str]:
        """List the queue, and return its keys, oldest first. A failed call returns none."""
        prefix, op = self.name.encode() + b"/", self.blank("list", value=revision)
        await self.run(op, _entries, key=prefix, range_end=prefix_end(prefix), revision=revision)
        return [entry[0] for entry in op.result or ()]

    async def revoke(self, key: str) -> None:
        await self.run(self.blank("revoke", key), ID=_lease_of(key))


class _Contenders(Workload):
    """Each client joins one queue with a new lease, waits for its turn, and leaves."""

    min_ops = 10

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._joined: dict[int, Op] = {}

    async def step(self, client: int, connection: Connection) -> None:
        calls = _Calls(self.recorder, self.name, client, connection)
        if joined := self._joined.pop(client, None):
            await self._leave(calls, joined)
            return
        lease = self.random.getrandbits(62) + 1
        grant = calls.blank("grant", f"{self.name}/{lease:x}")
        await calls.run(grant, ID=lease, TTL=self.random.choice(TTLS_S))
        if grant.outcome is not Outcome.OK:
            return
        joined = await self._acquire(calls, grant.key)
        if joined.result and self.random.random() < LEAVES_AT_ONCE:
            await self._leave(calls, joined)
        else:
            self._joined[client] = joined

    async def _leave(self, calls: _Calls, joined: Op) -> None:
        if not joined.result:  # a call that failed may have left its key
            await calls.revoke(joined.key)
            return
        if self.random.random() < REVOKES_A_WAITER:
            await self._revoke_a_waiter(calls)
        await self._release(calls, joined)

    async def _revoke_a_waiter(self, calls: _Calls) -> None:
        """The second listing proves that the waiter left before its turn."""
        if waiters := (await calls.queue())[1:]:
            await calls.revoke(self.random.choice(waiters))
            await calls.queue()

    @abstractmethod
    async def _acquire(self, calls: _Calls, key: str) -> Op:
        """Wait for the key's turn, and return the operation that did so."""

    @abstractmethod
    async def _release(self, calls: _Calls, joined: Op) -> None:
        """Give up what `_acquire` was granted."""

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [check_queue(self.name, ops)]


class LockService(_Contenders):
    """Clients contend through the Lock service, and some holders revoke a waiter's lease."""

    name = LOCK_SERVICE

    async def _acquire(self, calls: _Calls, key: str) -> Op:
        op = calls.blank("lock", key)
        return await calls.run(op, name=self.name.encode(), lease=_lease_of(key))

    async def _release(self, calls: _Calls, joined: Op) -> None:
        await calls.run(calls.blank("unlock", joined.key), key=joined.key.encode())
        await calls.queue(joined.revision)


class Election(_Contenders):
    """Clients campaign, proclaim and resign through the Election service, and observe it."""

    name = ELECTION

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._observers: dict[int, asyncio.Task[None]] = {}

    async def step(self, client: int, connection: Connection) -> None:
        calls = _Calls(self.recorder, self.name, client, connection)
        self._keep_observing(calls)
        if self.random.random() < 0.3:
            op = calls.blank("leader")
            await calls.run(op, lambda found: _entry(found.kv), None, name=self.name.encode())
            if op.result:
                await calls.queue(op.revision)
        await super().step(client, connection)

    async def end(self, connections: Sequence[Connection]) -> None:
        await asyncio.gather(*self._tasks)

    async def _acquire(self, calls: _Calls, key: str) -> Op:
        value = "elected"
        op = calls.blank("campaign", key, [value, self.is_kvstore])
        fields = {"name": self.name.encode(), "lease": _lease_of(key), "value": value.encode()}
        await calls.run(op, lambda won: won.leader.rev, 0, **fields)
        if op.result:
            await calls.queue()
        return op

    async def _release(self, calls: _Calls, joined: Op) -> None:
        key = joined.key
        leader = LeaderKey(
            name=self.name.encode(), key=key.encode(), rev=joined.result, lease=_lease_of(key)
        )

        async def proclaim(value: str) -> None:
            op = calls.blank("proclaim", key, value)
            await calls.run(op, leader=leader, value=value.encode())

        if self.random.random() < 0.5:
            await proclaim("proclaimed")
        resigned = await calls.run(calls.blank("resign", key), leader=leader)
        if resigned.result and self.random.random() < 0.2:
            await calls.queue()
            await proclaim("too late")

    def _keep_observing(self, calls: _Calls) -> None:
        """Open a stream for the client if its last one has ended."""
        if last := self._observers.get(calls.client):
            if not last.done():
                return
            last.result()  # a bug in the observer must not pass in silence
        self._observers[calls.client] = asyncio.create_task(self._observe(calls))
        self._tasks = list(self._observers.values())

    async def _observe(self, calls: _Calls) -> None:
        op = calls.blank("observe")
        op.result = []
        await self.recorder.op(op, partial(self._collect, calls.connection))

    async def _collect(self, connection: Connection, op: Op) -> None:
        stream = connection.observe(self.name.encode())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(OBSERVE_S), contextlib.aclosing(stream):
                async for response in stream:
                    op.result.append([self.recorder.now(), _entry(response.kv)])


def _lease_of(key: str) -> int:
    return int(key.rpartition("/")[2], 16)


def _entry(kv: KeyValue) -> list[Any]:
    return [kv.key.decode(), kv.create_revision, kv.mod_revision, kv.value.decode()]


def _entries(response: Any) -> list[list[Any]]:
    return [_entry(kv) for kv in sorted(response.kvs, key=lambda kv: kv.create_revision)]
