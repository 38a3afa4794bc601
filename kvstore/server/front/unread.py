"""Bounds the large responses that must stay in memory until their clients have read them.

These are unary responses, and the lines of the JSON gateway. Unlike a gRPC stream's messages, they
cannot be sent piece by piece from the store (`server.unsent`). So further large reads wait.

A client that has unread responses waits first, and can always free itself by reading. Other clients
wait only at a higher limit, and not even there if their responses are small enough. While one of
them waits, responses that nobody reads are aborted. That takes seconds for each round, so the
newest client goes first: it is the likeliest to be reading.

The trade-off: a response that its client is reading does not count, however slowly that goes. Only
the port's limit bounds those (`listener.UNREAD_BYTES`).
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from kvstore.server.front.calls import client_name
from kvstore.server.front.exchange import Exchange

OWN_BYTES: Final = 96 << 20
"""The total from which a client's large reads wait if it has unread responses itself."""
ALL_BYTES: Final = 160 << 20
"""The total from which the large reads of all clients wait."""
RESERVE_BYTES: Final = 64 << 20
"""Room beyond `ALL_BYTES` for the smaller of these reads."""
RESERVE_SHARES: Final = 8
"""A response may take one such share of what is left of the reserve. So idle clients with responses
of one size always leave room for smaller ones."""
SMALL_BYTES: Final = 16 << 10
"""Size up to which a response neither counts nor waits."""
FIRST_WINDOW_S: Final = 0.5
"""How long a response's progress means nothing, seconds: even an idle client takes a window."""
STALL_S: Final = 5.0
"""How long a client may take nothing of a response while others wait, seconds."""
REVIEW_S: Final = 0.25
"""Least time between two looks at the progress of all responses, seconds."""


@dataclass(slots=True, eq=False)
class Unread:
    """One response. `left` returns how many of its bytes wait for the client."""

    client: str
    size: int
    left: Callable[[], int]
    abort: Callable[[], None]
    counted: int = 0
    was_left: int = 0
    """The unsent bytes at the last review. It is 0 until the first review."""
    progressed_at: float = 0.0


class UnreadResponses:
    """The unread responses of a member.

    Attributes:
        total: the bytes that they count.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.total = 0
        self._clock = clock
        self._responses: dict[Unread, None] = {}
        self._by_client: Counter[str] = Counter()
        self._review_at = 0.0
        self._refused_at = -math.inf
        self._waiting: dict[asyncio.Event, None] = {}

    def add(self, response: Unread) -> None:
        """Count a response until `discard`."""
        if response.size > SMALL_BYTES:
            response.progressed_at = self._clock()
            self._responses[response] = None
            self._by_client[response.client] += 1
            self._count(response, response.size)

    def discard(self, response: Unread) -> None:
        if response in self._responses:
            del self._responses[response]
            self._count(response, 0)
            self._by_client[response.client] -= 1
            if not self._by_client[response.client]:
                del self._by_client[response.client]

    @contextmanager
    def sending(self, exchange: Exchange, size: int) -> Iterator[None]:
        """Count the response that an exchange sends in this context."""
        response = Unread(client_name(exchange), size, exchange.unsent_bytes, exchange.abort)
        self.add(response)
        try:
            yield
        finally:
            self.discard(response)

    def has_room(self, client: str, size: float = math.inf) -> bool:
        """Return whether a client may get a large response now. Who must wait asks again soon."""
        if self._responses and self._clock() >= self._review_at:
            self._note_progress()
        if client in self._by_client:
            return self.total < OWN_BYTES
        while not self._fits(size):
            if not self._abort_stalled():
                self._refused_at = self._clock()
                return False
        return True

    def _fits(self, size: float) -> bool:
        left = ALL_BYTES + RESERVE_BYTES - self.total
        return not self.is_full or size <= left / RESERVE_SHARES

    @property
    def is_full(self) -> bool:
        return self.total >= ALL_BYTES

    @property
    def has_waiters(self) -> bool:
        """Whether clients have lately waited for others. Room comes and goes in each round."""
        return self._clock() - self._refused_at < STALL_S

    async def wait_for_room(self, size: int) -> None:
        """Wait until a stream, which has no unread response, may get one. The newest goes first."""
        is_next = asyncio.Event()
        waiting = self._waiting
        waiting[is_next] = None
        try:
            while True:
                if next(reversed(waiting)) is not is_next:
                    is_next.clear()
                    await is_next.wait()
                elif self.has_room(client="", size=size):
                    return
                else:
                    await asyncio.sleep(REVIEW_S / 10)
        finally:
            del waiting[is_next]
            if waiting:
                next(reversed(waiting)).set()

    def _count(self, response: Unread, size: int) -> None:
        self.total += size - response.counted
        response.counted = size

    def _note_progress(self) -> None:
        now = self._clock()
        self._review_at = now + REVIEW_S
        for response in list(self._responses):
            quiet_s = now - response.progressed_at
            if not response.was_left and quiet_s < FIRST_WINDOW_S:
                continue
            left = response.left()
            if not response.was_left:  # nobody knows yet whether its client has been reading
                self._restart_stall(response, now)
            elif left < response.was_left:
                self._restart_stall(response, now)
                self._count(response, 0)
            elif quiet_s >= STALL_S:
                self._count(response, response.size)
            response.was_left = left

    def _restart_stall(self, response: Unread, now: float) -> None:
        response.progressed_at = now
        self._responses[response] = self._responses.pop(response)

    def _abort_stalled(self) -> bool:
        """Abort the response whose last progress is the oldest, if it has stalled. Return which."""
        response = next(iter(self._responses))
        if self._clock() - response.progressed_at < STALL_S:
            return False
        self.discard(response)
        response.abort()
        return True
