"""Drawn requests over the whole KV service; see `checkers.requests`.

A step takes a prefix out of its list while it uses it, so each gets one request at a time. A prefix
is first written, then only read during further faults, and at last cleared: its leases are revoked
and its keys deleted. It is given up as soon as its state is unknown.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any, Final

from jepsen.checkers.requests import KINDS, REQUESTS, check_requests, to_json
from jepsen.history import Op, Outcome
from jepsen.rounds.client import Connection
from jepsen.rounds.recorder import Recorder, blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from jepsen.workloads.request_draws import PrefixDraws, Request

CHANGES: Final = 25
"""The number of changes after which a prefix becomes read-only."""
MAX_READ_ONLY: Final = 5
"""The most read-only prefixes. Beyond that, the oldest is cleared."""
REREAD_SHARE: Final = 0.1
"""Share of the steps that read a read-only prefix."""
LAST_CLIENT: Final = 1000
"""The first client number that `end` uses."""


class Requests(Workload):
    """Clients send random requests of every kind, and each response must match a model."""

    name = REQUESTS
    min_ops = 10

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._active: list[PrefixDraws] = []
        self._read_only: list[PrefixDraws] = []
        self._has_streams = True
        self._mixes = True

    def allow_mixed_transactions(self, allowed: bool) -> None:
        """Set whether, under new prefixes, transactions both write and read at a revision."""
        self._mixes = allowed

    async def step(self, client: int, connection: Connection) -> None:
        if len(self._read_only) > MAX_READ_ONLY:
            draws = self._read_only.pop(0)
            if await self._clear(client, connection, draws):
                return
        elif self._read_only and self.random.random() < REREAD_SHARE:
            draws = self._read_only.pop(self.random.randrange(len(self._read_only)))
            await self._request(client, connection, draws, draws.read())
        else:
            if not self._active:
                self._active.append(PrefixDraws(self.random, mixes=self._mixes))
            draws = self._active.pop()
            await self._request(client, connection, draws, draws.request())
        if draws.state.known:
            (self._read_only if len(draws.state.changes) > CHANGES else self._active).append(draws)
            self._read_only.sort(key=lambda each: each.state.changes[-1])

    async def end(self, connections: Sequence[Connection]) -> None:
        async def finish(client: int, draws: PrefixDraws) -> None:
            for lease in [*draws.state.leases]:
                connection = self.random.choice(connections)
                await self._request(client, connection, draws, ("revoke", {"ID": lease}))
            for connection in [*connections]:
                await self._request(client, connection, draws, ("range", draws.whole))

        prefixes, self._active, self._read_only = self._active + self._read_only, [], []
        await asyncio.gather(*(finish(*each) for each in enumerate(prefixes, LAST_CLIENT)))

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [check_requests(ops)]

    async def _clear(self, client: int, connection: Connection, draws: PrefixDraws) -> bool:
        """Revoke one lease, or delete the keys if none is left. Return True once deleted."""
        send = partial(self._request, client, connection, draws)
        if not draws.state.leases:
            return await send(("delete", draws.whole | {"prev_kv": True}))
        if await send(("revoke", {"ID": draws.state.leases[0]})):
            # Check that the lease's keys still existed just before the revocation.
            await send(("range", draws.whole | {"revision": draws.state.revision - 1}))
        return False

    async def _request(
        self, client: int, connection: Connection, draws: PrefixDraws, drawn: Request
    ) -> bool:
        """Send a request unless the state is unknown. Returns whether it succeeded."""
        if not draws.state.known:
            return False
        kind, fields = drawn
        if kind == "stream" and not self._has_streams:
            kind = "range"
        request = KINDS[kind](**fields)
        op = blank(client, self.name, kind, draws.prefix, to_json(request), connection.name)
        await self.recorder.op(op, partial(_send, connection, request))
        if kind == "stream" and op.error.startswith("UNIMPLEMENTED"):
            self._has_streams = False
        draws.state.take(op)
        return op.outcome is Outcome.OK


async def _send(connection: Connection, request: Any, op: Op) -> None:
    if op.f == "stream":
        response = await connection.range_stream(request)
    else:
        response = await connection.send(op.f, request)
    op.result = [response.header.revision, to_json(response)]
    if not op.value.get("serializable"):
        op.revision = response.header.revision
