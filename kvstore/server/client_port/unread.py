"""Bounds the responses that must stay in memory until their clients have read them.

These are all but the events of gRPC watches, which the store can supply again (`watch.budget`).

Each response counts until its last byte is sent, and a body that several share counts once. Above
`LIMIT_BYTES`, those that have stood still longest are ended. Nobody waits for a stopped client.
"""

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, Protocol

LIMIT_BYTES: Final = 640 << 20
"""The total above which stalled responses are ended."""
FULL_BYTES: Final = 960 << 20
"""The total above which large reads wait, because a member can make more within `STALL_S`.
With the responses that are being made, it then uses about 1 GiB."""
LINES_BYTES: Final = LIMIT_BYTES // 2
"""The total up to which stalled lines of JSON streams are spared. The rest is left for others."""
RESPONSE_BYTES: Final = 1024
"""The memory of a waiting response, apart from its body."""
STALL_S: Final = 1.0
"""Least time that a response must stand still before it is ended, seconds."""
BUFFERED_BYTES: Final = 1 << 20
SLOW_BYTES_PER_S: Final = 100_000
"""A client may pause for as long as it takes to read, at this rate, what it has taken beyond its
buffers. A rate limit such as curl's reads megabytes at once, and then sleeps."""
REVIEW_S: Final = 0.1
"""Interval of the search for stalled responses while the total is above the limit, seconds."""

log = logging.getLogger(__name__)


class Outlet(Protocol):
    """The stream or connection through which a response leaves."""

    @property
    def peer(self) -> str: ...

    def progress(self) -> tuple[float, int]:
        """Return when the client last took data, by the loop's clock, and a count of its bytes."""

    def abort(self) -> None:
        """Drop the rest of the response, in a way that the client notices."""


@dataclass(slots=True, eq=False)
class Unread:
    outlet: Outlet
    body: bytes
    began_at: float
    bytes_before: int
    is_line: bool
    """Whether it is a line of a JSON stream, whose client may resume too late if it is cut off."""

    def stalls_at(self, *, is_lenient: bool) -> float:
        """Return when the response counts as stalled, unless it moves again.

        TCP takes a slow reader's data in steps that lie many seconds apart. So a client may also
        pause for as long as it has been reading. Leniency adds the time that its bytes have earned,
        and lets a line wait for good.
        """
        if is_lenient and self.is_line:
            return math.inf
        moved_at, moved_bytes = self.outlet.progress()
        reading_s = max(0.0, moved_at - self.began_at)
        read_bytes = moved_bytes - self.bytes_before - BUFFERED_BYTES if is_lenient else 0
        pause_s = STALL_S + max(reading_s, read_bytes / SLOW_BYTES_PER_S)
        return self.began_at + reading_s + pause_s


def _size(responses: Iterable[Unread]) -> int:
    return sum({id(each.body): len(each.body) for each in responses}.values())


class UnreadResponses:
    """The unread responses of a member.

    Attributes:
        total: their bytes.
        ended: the number of responses that were ended because they had stalled.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.total = 0
        self.ended = 0
        self._clock = clock
        self._responses: dict[Unread, None] = {}
        self._holders: Counter[int] = Counter()
        """The number of responses with each body, by its `id`."""
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_full(self) -> bool:
        return self.total > FULL_BYTES

    def add(self, outlet: Outlet, body: bytes, *, is_line: bool = False) -> Unread:
        """Count a response until `discard`."""
        response = Unread(outlet, body, self._clock(), outlet.progress()[1], is_line)
        self._responses[response] = None
        self.total += RESPONSE_BYTES
        if not self._holders[id(body)]:
            self.total += len(body)
        self._holders[id(body)] += 1
        self._review_later()
        return response

    def discard(self, response: Unread) -> None:
        if response not in self._responses:
            return
        del self._responses[response]
        body = response.body
        self.total -= RESPONSE_BYTES
        self._holders[id(body)] -= 1
        if not self._holders[id(body)]:
            del self._holders[id(body)]
            self.total -= len(body)

    @contextmanager
    def sending(self, outlet: Outlet, body: bytes) -> Iterator[None]:
        """Count a response while it is sent in this context."""
        response = self.add(outlet, body)
        try:
            yield
        finally:
            self.discard(response)

    def review(self) -> None:
        """End stalled responses until the total is within the limit."""
        self._timer = None
        now = self._clock()
        stalls_at = self._stall_times(now)
        ended = []
        for response in sorted(stalls_at, key=stalls_at.__getitem__):
            if self.total <= LIMIT_BYTES or stalls_at[response] > now:
                break
            self.discard(response)
            response.outlet.abort()
            ended.append(response)
        if ended:
            self.ended += len(ended)
            first = {"remote": ended[0].outlet.peer, "bytes": len(ended[0].body)}
            log.warning("ended stalled responses", extra={"count": len(ended), **first})
        self._review_later()

    def _stall_times(self, now: float) -> dict[Unread, float]:
        """Return when each response stalls: leniently, unless that spares too much."""
        lenient = {each: each.stalls_at(is_lenient=True) for each in self._responses}
        strict = {each: each.stalls_at(is_lenient=False) for each in self._responses}
        spared = [each for each in self._responses if strict[each] <= now < lenient[each]]
        lines = (each for each in spared if each.is_line)
        return strict if _size(spared) > LIMIT_BYTES or _size(lines) > LINES_BYTES else lenient

    def _review_later(self) -> None:
        if self.total > LIMIT_BYTES and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(REVIEW_S, self.review)
