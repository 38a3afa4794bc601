"""Lets long reads take turns, so that many of them do not keep the event loop from all else.

Each holds what it has read until it is complete. So only some of them are under way at a time, and
the others wait with little in their hands.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from kvstore.rpc.lanes import Lanes

SLICES_A_TURN: Final = 4
"""Slices of long reads in one turn of the event loop: 2 ms each."""

LONG_TURN_S: Final = 0.01
"""Length of a turn after which the next one has a single slice, seconds: large values, and the end
of a long answer, take much longer than usual."""

READS_UNDER_WAY: Final = 8
"""Long reads that are continued at the same time."""

WAITING_CLIENTS: Final = 64
"""Clients that may wait for a place with a first slice in their hands."""


class LongReads:
    """The reads that have more slices to come, in the order of their turns.

    Attributes:
        unplaced: the reads that wait for a `place`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.unplaced: Lanes[asyncio.Future[None]] = Lanes()
        self._places = READS_UNDER_WAY
        self._loop = loop
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._began = 0.0
        """When the last turn began."""

    def crowded(self, client: str) -> bool:
        """Return whether a client's new read should wait for a place before its first slice."""
        clients = self.unplaced.clients
        return client in clients or len(clients) >= WAITING_CLIENTS

    @asynccontextmanager
    async def place(self, client: str, request_bytes: int) -> AsyncIterator[None]:
        """Hold a place from the second slice of a read to its end. Clients get them in turn.

        Raises:
            EtcdError: REQUEST_TOO_MANY_REQUESTS.
        """
        given: asyncio.Future[None] = self._loop.create_future()
        self.unplaced.add(client, given, request_bytes)
        self._give_places()
        try:
            await given
            yield
        finally:
            given.cancel()
            if not given.cancelled():
                self._places += 1
                self._give_places()

    def _give_places(self) -> None:
        while self._places and self.unplaced.clients:
            given = self.unplaced.pop()
            if not given.done():  # else its client has left
                given.set_result(None)
                self._places -= 1

    async def turn(self) -> None:
        """Wait until the next slice may be read."""
        turn: asyncio.Future[None] = self._loop.create_future()
        if not self._waiting:
            self._loop.call_soon(self._next)
        self._waiting.append(turn)
        await turn

    def _next(self) -> None:
        now = self._loop.time()
        most = 1 if now - self._began > LONG_TURN_S else SLICES_A_TURN
        self._began = now
        for _ in range(min(most, len(self._waiting))):
            turn = self._waiting.popleft()
            if not turn.done():  # else its client has left
                turn.set_result(None)
        if self._waiting:
            self._loop.call_soon(self._next)
