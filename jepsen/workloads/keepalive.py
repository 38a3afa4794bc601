"""Holders that keep short leases alive, as sessions do; see `checkers.leases`."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Final

from jepsen.checkers.leases import KEEPALIVE, NS_PER_S, check_leases
from jepsen.history import Op, Outcome
from jepsen.rounds.client import Connection
from jepsen.rounds.recorder import Recorder, blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload

TTLS_S: Final = (2, 3)
STEADY_HOLDERS: Final = 4
LATE_HOLDERS: Final = 16
"""Number of holders that renew late. Many are needed: the race with expiry lasts milliseconds."""
HOLD_S: Final = (8.0, 16.0)
"""Range of the time after which a holder abandons its lease."""
PAUSE_S: Final = 0.3
"""A holder reads its key this long after a renewal, and a late holder this long before expiry."""
LATE_S: Final = (0.05, 0.05, 0.1, 0.5)
"""How late a renewal may be: the intervals at which servers look for expired leases."""
PATIENCE_S: Final = 0.5
"""How long a holder waits for a renewal before it tries another member."""


class KeepAlive(Workload):
    """Clients renew short leases on one member, sometimes near expiry, and read the leased keys."""

    name = KEEPALIVE
    min_ops = 10

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._connections: Sequence[Connection] = ()
        self._holders: dict[int, asyncio.Task[None]] = {}

    async def begin(self, connections: Sequence[Connection]) -> None:
        self._connections = connections

    async def step(self, client: int, connection: Connection) -> None:
        """Replace one holder that has ended. Holders run in the background, at their own pace."""
        for slot in range(STEADY_HOLDERS + LATE_HOLDERS):
            if last := self._holders.get(slot):
                if not last.done():
                    continue
                last.result()  # re-raise the holder's exception, if any
            lease = self.random.getrandbits(62) + 1
            ttl = self.random.choice(TTLS_S)
            holder = _Holder(self, client, connection, lease, ttl)
            self._holders[slot] = asyncio.create_task(holder.hold(late=slot >= STEADY_HOLDERS))
            self._tasks = list(self._holders.values())
            return

    async def end(self, connections: Sequence[Connection]) -> None:
        await self.stop()

    def other_than(self, member: Connection) -> Connection:
        """Draw a different, responsive member, or return `member` if there is none."""
        others = [c for c in self._connections if c.name != member.name and not c.silent]
        return self.random.choice(others or [member])

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [check_leases(ops, self.name)]


@dataclass(slots=True)
class _Holder:
    """The holder of one lease with one key."""

    workload: KeepAlive
    client: int
    member: Connection
    lease: int
    ttl: int

    async def hold(self, *, late: bool) -> None:
        """Take the lease, and renew it until it is lost or no longer wanted."""
        workload = self.workload
        random = self.workload.random
        now = self.workload.recorder.now
        until = now() + random.uniform(*HOLD_S) * NS_PER_S
        if (await self._record("grant", self._grant, self.member)).outcome is not Outcome.OK:
            await asyncio.sleep(PATIENCE_S)
            return
        while now() < until:
            renewal = await self._record("renew", self._renew, self.member)
            if renewal.outcome is not Outcome.OK:
                self.member = workload.other_than(self.member)
                await self._sleep(renewal.start, PATIENCE_S)
                continue
            await self._read_key_after(renewal, PAUSE_S)
            if renewal.result <= 0:
                return
            if late:
                await self._read_key_after(renewal, renewal.result - PAUSE_S)
                late_s = random.uniform(0, random.choice(LATE_S))
                await self._sleep(renewal.end, renewal.result + late_s)

    async def _read_key_after(self, renewal: Op, seconds: float) -> None:
        await self._sleep(renewal.start, seconds)
        await self._record("look", self._read_key, self.workload.other_than(self.member))

    async def _sleep(self, since: int, seconds: float) -> None:
        await asyncio.sleep(seconds - (self.workload.recorder.now() - since) / NS_PER_S)

    async def _record(
        self, f: str, work: Callable[[Connection, Op], Awaitable[None]], member: Connection
    ) -> Op:
        op = blank(self.client, KEEPALIVE, f, str(self.lease), self.ttl, member.name)
        return await self.workload.recorder.op(op, partial(work, member))

    @property
    def _key(self) -> bytes:
        return b"keepalive/%d" % self.lease

    async def _grant(self, member: Connection, op: Op) -> None:
        op.result = (await member.call("grant", self.ttl, ID=self.lease, TTL=self.ttl)).TTL
        await member.call("put", self.ttl, key=self._key, lease=self.lease)

    async def _renew(self, member: Connection, op: Op) -> None:
        op.result = await member.renew(self.lease, PATIENCE_S)

    async def _read_key(self, member: Connection, op: Op) -> None:
        response = await member.call("range", PAUSE_S, key=self._key)
        op.result = bool(response.kvs)
        op.revision = response.header.revision
