"""Large values in bursts: what a member forwards in several messages happens once all the same.

A burst is some puts at once through one member, together larger than one message between members
(1 MiB). Small puts overwrite those values later, so a large one that comes again is seen. The
history has the length of a value in its place.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from random import Random
from typing import Final

from jepsen.chaos.client import Connection
from jepsen.chaos.recorder import Recorder, blank
from jepsen.checkers import once
from jepsen.history import Op
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from kvstore.server.config.config import Config

PREFIX: Final = "burst/"
_START, _END = PREFIX.encode(), PREFIX[:-1].encode() + b"0"
LARGEST_BYTES: Final = Config().max_request_bytes - 1024
"""Of a value: the rest of a request needs room, too."""
BURST_BYTES: Final = 2_400_000
"""Of all values of a burst, about."""
BYTES_PER_S: Final = 100_000
"""Mean rate of all clients' bursts: members keep each value until a compaction, and one of them may
have a disk of 1 GB."""
OVERWRITTEN: Final = 100
"""So many of the last keys get further values."""
READ_EVERY: Final = 500
"""A look at all keys comes after about so many steps."""


class Burst(Workload):
    """Values up to the request limit, many at once, each of which must be written once."""

    name = "burst"

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._keys = 0
        self._steps = 0
        self._next_burst = 0.0
        """In the time of the event loop."""

    async def step(self, client: int, connection: Connection) -> None:
        self._steps += 1
        now = asyncio.get_running_loop().time()
        if now >= self._next_burst:
            sizes = self._sizes()
            self._next_burst = now + sum(sizes) / BYTES_PER_S
            puts = [self._put(client, connection, self._new_key(), size) for size in sizes]
            await asyncio.gather(*puts)
        elif self._steps % READ_EVERY == 0:
            await self._read(client, connection)
        else:
            number = self.random.randrange(max(self._keys - OVERWRITTEN, 0), self._keys)
            await self._put(client, connection, f"{PREFIX}{number}", 1)

    def _sizes(self) -> list[int]:
        count = self.random.choice((1, 4, 4, 24, 240))
        return [min(BURST_BYTES // count, LARGEST_BYTES)] * count

    def _new_key(self) -> str:
        self._keys += 1
        return f"{PREFIX}{self._keys - 1}"

    async def _put(self, client: int, connection: Connection, key: str, size: int) -> None:
        async def put(op: Op) -> None:
            answer = await connection.call("put", key=key.encode(), value=bytes(size))
            op.revision = answer.header.revision

        await self.recorder.op(blank(client, self.name, "put", key, size, connection.name), put)

    async def _read(self, client: int, connection: Connection) -> None:
        async def read(op: Op) -> None:
            answer = await connection.call("range", key=_START, range_end=_END, keys_only=True)
            op.result = {kv.key.decode(): [kv.version, kv.mod_revision] for kv in answer.kvs}
            op.revision = answer.header.revision

        await self.recorder.op(blank(client, self.name, "read", "", None, connection.name), read)

    async def end(self, connections: Sequence[Connection]) -> None:
        for connection in connections:
            await self._read(-1, connection)

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [once.check(ops)]
