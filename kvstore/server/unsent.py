"""One budget for the data that streams have read from the store, and not yet sent.

Nothing waits for this budget, because clients that do not read may use it up for good. A response
that it refuses is *produced* instead: its stream keeps only a position in the store, and reads from
there whenever the client's window opens (`http2.sending.Producer`).

The budget has three limits, so that what idle clients hold never crowds out what matters more.
"""

from __future__ import annotations

from typing import Final, Protocol

WAITING_BYTES: Final = 48 << 20
"""Up to this total, whole responses may wait in memory for their clients."""
BEGUN_BYTES: Final = 96 << 20
"""Up to this total, a stream keeps the revision that it has begun to send. Without it, the stream
could not reach the end of its response after a compaction."""
LIMIT_BYTES: Final = 128 << 20
"""Up to this total, a response stays in memory if it fits into its client's open window."""

MAX_CHARGE_BYTES: Final = 16 << 20
"""Most that one shared item counts. A revision can be larger than the whole budget, and reading it
again for each of its watchers would take far longer than to keep it."""

PIECE_OVERHEAD_BYTES: Final = 48
"""Python's memory for a bytes object and a reference to it, which can exceed a small event."""


class Shared(Protocol):
    """Encoded events that several streams may hold. They count once."""

    fields: list[bytes]
    size: int
    holders: int


class UnsentBudget:
    """Counts the unsent data of all streams of a member.

    Attributes:
        used: the bytes in use. Whoever adds to it must subtract them again.
    """

    __slots__ = ("used",)

    def __init__(self) -> None:
        self.used = 0

    def admits(self, size: int, window: float) -> bool:
        """Return whether a response may stay in memory. `window`: what its client takes now."""
        limit = LIMIT_BYTES if size <= window else WAITING_BYTES
        return self.used + size <= limit

    def hold(self, item: Shared, *, is_begun: bool = False) -> bool:
        """Hold an item until `release`, unless it is new and does not fit. Return which."""
        if not item.holders:
            charge = _charge(item)
            if self.used + charge > (BEGUN_BYTES if is_begun else WAITING_BYTES):
                return False
            self.used += charge
        item.holders += 1
        return True

    def release(self, item: Shared) -> None:
        item.holders -= 1
        if not item.holders:
            self.used -= _charge(item)


def _charge(item: Shared) -> int:
    return min(item.size + PIECE_OVERHEAD_BYTES * len(item.fields), MAX_CHARGE_BYTES)
