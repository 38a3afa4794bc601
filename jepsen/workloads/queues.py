"""Clients of the Lock and Election services; see `checkers.queues`."""

import asyncio
import contextlib
from abc import abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import cycle, islice
from random import Random
from typing import Any, Final

from jepsen.checkers.queues import ELECTION, LOCK_SERVICE, SILENT_S, check_queue
from jepsen.history import Op, Outcome
from jepsen.rounds.client import Connection, Failed
from jepsen.rounds.recorder import Recorder, blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from kvstore.api import errors
from kvstore.client import prefix_end
from kvstore.pb.election_pb2 import LeaderKey
from kvstore.pb.kv_pb2 import KeyValue

TTLS_S: Final = (2, 3, 4)
"""TTLs of the never-renewed leases. They differ, so waiters expire behind an isolated holder."""
LEAVES_AT_ONCE: Final = 0.7
"""Share of the holders that release at once, so that the queue moves on while a member lags. The
others release in their next step, through any member."""
REVOKES_A_WAITER: Final = 0.2
"""Share of the holders that revoke the lease of a waiter."""
OBSERVE_S: Final = 3.0
"""How long a stream of Observe lasts: about as long as a fault."""
REPORT_S: Final = 1.5 * SILENT_S
"""How long the end of a run waits for all streams to report a leader."""
LAST_TTL_S: Final = 15
"""The TTL of the final leaders' leases, which must exceed `REPORT_S`."""
_REFUSALS: Final = (
    errors.LEASE_NOT_FOUND.message,
    errors.LOCK_SESSION_EXPIRED.message,
    errors.ELECTION_NOT_LEADER.message,
    errors.ELECTION_NO_LEADER.message,
)
"""Errors that say something about the queue, and so are recorded as responses."""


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
                op.result = result(response)
                op.revision = response.header.revision

        return await self.recorder.op(op, call)

    async def queue(self, revision: int = 0) -> list[str]:
        """List the queue, and return its keys, oldest first. A failed call returns none."""
        prefix = self.name.encode() + b"/"
        op = self.blank("list", value=revision)
        await self.run(op, _entries, key=prefix, range_end=prefix_end(prefix), revision=revision)
        return [entry[0] for entry in op.result or ()]

    async def leader(self) -> Op:
        op = self.blank("leader")
        return await self.run(op, lambda found: _entry(found.kv), None, name=self.name.encode())

    async def proclaim(self, won: Op, value: str) -> Op:
        op = self.blank("proclaim", won.key, value)
        return await self.run(op, leader=_leader_key(won), value=value.encode())

    async def revoke(self, key: str) -> None:
        await self.run(self.blank("revoke", key), ID=_lease_of(key))


class _Observer:
    """One recorded Observe stream, which ends after `seconds` unless that is None."""

    def __init__(self, calls: _Calls, seconds: float | None) -> None:
        self.calls = calls
        self._seconds = seconds
        self._timeout: asyncio.Timeout | None = None
        self._op = calls.blank("observe")
        self._op.result = []
        self.task = asyncio.create_task(self._observe())

    def end_in(self, seconds: float | None) -> None:
        """Reschedule the end of the stream, if it is still open."""
        self._seconds = seconds
        if self._timeout and not self._timeout.expired() and not self.task.done():
            now = asyncio.get_running_loop().time()
            self._timeout.reschedule(None if seconds is None else now + seconds)

    async def catch_up(self, revision: int) -> None:
        """Wait until the stream reports this revision or ends, recording Leader calls meanwhile."""
        pause_s = 0.01
        while not self.task.done() and all(entry[2] < revision for _, entry in self._op.result):
            await self.calls.leader()
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, 0.2)

    async def _observe(self) -> None:
        await self.calls.recorder.op(self._op, self._collect)

    async def _collect(self, op: Op) -> None:
        stream = self.calls.connection.observe(self.calls.name.encode())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._seconds) as self._timeout, contextlib.aclosing(stream):
                async for response in stream:
                    op.result.append([self.calls.recorder.now(), _entry(response.kv)])


class _Contenders(Workload):
    """Each client joins one queue with a new lease, waits until it is first, and leaves."""

    min_ops = 10

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._joined: dict[int, Op] = {}

    async def step(self, client: int, connection: Connection) -> None:
        calls = _Calls(self.recorder, self.name, client, connection)
        if joined := self._joined.pop(client, None):
            await self._leave(calls, joined)
            return
        grant = await self._grant(calls, TTLS_S)
        if grant.outcome is not Outcome.OK:
            return
        joined = await self._acquire(calls, grant.key)
        if joined.result and self.random.random() < LEAVES_AT_ONCE:
            await self._leave(calls, joined)
        else:
            self._joined[client] = joined

    async def _grant(self, calls: _Calls, ttls_s: Sequence[int]) -> Op:
        lease = self.random.getrandbits(62) + 1
        grant = calls.blank("grant", f"{self.name}/{lease:x}")
        return await calls.run(grant, ID=lease, TTL=self.random.choice(ttls_s))

    async def _leave(self, calls: _Calls, joined: Op) -> None:
        if not joined.result:  # even a failed call may have queued its key
            await calls.revoke(joined.key)
            return
        if self.random.random() < REVOKES_A_WAITER:
            await self._revoke_a_waiter(calls)
        await self._release(calls, joined)

    async def _revoke_a_waiter(self, calls: _Calls) -> None:
        """Revoke a waiter's lease. The second listing proves that it never became the holder."""
        if waiters := (await calls.queue())[1:]:
            await calls.revoke(self.random.choice(waiters))
            await calls.queue()

    @abstractmethod
    async def _acquire(self, calls: _Calls, key: str) -> Op:
        """Wait until the key is at the head of the queue, and return the recorded operation."""

    @abstractmethod
    async def _release(self, calls: _Calls, joined: Op) -> None:
        """Release the lock or the leadership."""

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
        self._observers: dict[int, _Observer] = {}

    async def step(self, client: int, connection: Connection) -> None:
        calls = _Calls(self.recorder, self.name, client, connection)
        self._keep_observing(calls)
        if self.random.random() < 0.3:
            op = await calls.leader()
            if op.result:
                await calls.queue(op.revision)
        await super().step(client, connection)

    async def end(self, connections: Sequence[Connection]) -> None:
        """Elect two more leaders. All open streams, and a new one per member, must report them."""
        members = {
            c.name: _Calls(self.recorder, self.name, 0, c) for c in connections if not c.silent
        }
        observers = [*self._observers.values(), *(_Observer(c, None) for c in members.values())]
        self._tasks = [observer.task for observer in observers]
        awaited = [observer for observer in observers if observer.calls.connection.name in members]
        for observer in awaited:
            observer.end_in(None)
        with contextlib.suppress(TimeoutError):
            for calls in islice(cycle(members.values()), 2):
                await self._lead_until_observed(calls, awaited)
        for observer in observers:
            observer.end_in(0)
        await asyncio.gather(*self._tasks)

    async def _lead_until_observed(self, calls: _Calls, observers: Sequence[_Observer]) -> None:
        """Empty the queue, win and proclaim. Raises TimeoutError unless all observers follow."""
        await asyncio.gather(*map(calls.revoke, await calls.queue()))
        grant = await self._grant(calls, [LAST_TTL_S])
        won = await self._acquire(calls, grant.key)
        if won.result:
            async with asyncio.timeout(REPORT_S):
                await asyncio.gather(*(observer.catch_up(won.result) for observer in observers))
                proclaimed = await calls.proclaim(won, "last")
                await asyncio.gather(
                    *(observer.catch_up(proclaimed.revision) for observer in observers)
                )
        await calls.revoke(grant.key)

    async def _acquire(self, calls: _Calls, key: str) -> Op:
        value = "elected"
        op = calls.blank("campaign", key, [value])
        fields = {"name": self.name.encode(), "lease": _lease_of(key), "value": value.encode()}
        await calls.run(op, lambda won: won.leader.rev, 0, **fields)
        if op.result:
            await calls.queue()
        return op

    async def _release(self, calls: _Calls, joined: Op) -> None:
        if self.random.random() < 0.5:
            await calls.proclaim(joined, "proclaimed")
        resigned = await calls.run(calls.blank("resign", joined.key), leader=_leader_key(joined))
        if resigned.result and self.random.random() < 0.2:
            await calls.queue()
            await calls.proclaim(joined, "too late")

    def _keep_observing(self, calls: _Calls) -> None:
        """Open a stream for the client if its last one has ended."""
        if last := self._observers.get(calls.client):
            if not last.task.done():
                return
            last.task.result()  # re-raise the observer's exception, if any
        self._observers[calls.client] = _Observer(calls, OBSERVE_S)
        self._tasks = [observer.task for observer in self._observers.values()]


def _leader_key(won: Op) -> LeaderKey:
    name = won.workload.encode()
    key = won.key.encode()
    return LeaderKey(name=name, key=key, rev=won.result, lease=_lease_of(won.key))


def _lease_of(key: str) -> int:
    return int(key.rpartition("/")[2], 16)


def _entry(kv: KeyValue) -> list[Any]:
    return [kv.key.decode(), kv.create_revision, kv.mod_revision, kv.value.decode()]


def _entries(response: Any) -> list[list[Any]]:
    return [_entry(kv) for kv in sorted(response.kvs, key=lambda kv: kv.create_revision)]
