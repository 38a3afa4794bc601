"""Bursts of large values: each put must apply once, even if forwarding takes several messages.

A burst is several concurrent puts through one member, together larger than one peer message (1
MiB). Small puts overwrite those values later, which exposes a large put that is applied again. The
history records each value's length instead of the value.
"""

import asyncio
from collections.abc import Sequence
from random import Random
from typing import Final

from jepsen.checkers import once
from jepsen.history import Op
from jepsen.rounds.client import Connection
from jepsen.rounds.recorder import Recorder, blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from kvstore.server.config.config import Config

PREFIX: Final = "burst/"
_START = PREFIX.encode()
_END = PREFIX[:-1].encode() + b"0"
LARGEST_BYTES: Final = Config().max_request_bytes - 1024
"""The largest value. It leaves space for the rest of the request."""
BURST_BYTES: Final = 2_400_000
"""The approximate total size of a burst's values."""
BYTES_PER_S: Final = 100_000
"""Mean rate of all bursts. Members keep each value until a compaction, perhaps on a 1 GB disk."""
OVERWRITTEN: Final = 100
"""Small puts overwrite this many of the newest keys."""
READ_EVERY: Final = 500
"""The approximate number of steps between two reads of all keys."""


class Burst(Workload):
    """Clients put many values at once, up to the size limit. Each put must apply only once."""

    name = "burst"

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._keys = 0
        self._steps = 0
        self._next_burst = 0.0
        """When the next burst is due, on the event loop's clock."""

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
            response = await connection.call("put", key=key.encode(), value=bytes(size))
            op.revision = response.header.revision

        await self.recorder.op(blank(client, self.name, "put", key, size, connection.name), put)

    async def _read(self, client: int, connection: Connection) -> None:
        async def read(op: Op) -> None:
            response = await connection.call("range", key=_START, range_end=_END, keys_only=True)
            op.result = {kv.key.decode(): [kv.version, kv.mod_revision] for kv in response.kvs}
            op.revision = response.header.revision

        await self.recorder.op(blank(client, self.name, "read", "", None, connection.name), read)

    async def end(self, connections: Sequence[Connection]) -> None:
        for connection in connections:
            await self._read(-1, connection)

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [once.check(ops)]
