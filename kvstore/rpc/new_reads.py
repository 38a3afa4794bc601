"""Bounds the time that one turn of the event loop spends on beginning reads.

A request of a few bytes may ask for milliseconds of work, and hundreds arrive together. Reads begin
at once until they have used up their time. The others begin in later turns, one of each client
after the other. For most reads the first slice is all; the rest go on in `long_reads`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from kvstore.front.calls import Call
from kvstore.rpc.lanes import Lanes

READING_S: Final = 0.002
"""Time for first slices after which other events come first, seconds."""

LOOK_AGAIN_S: Final = 0.01
"""Time between two looks at clients that have to read answers before they get more, seconds."""

FirstSlice = Callable[[], None]
"""Begins a read. It reports failures to its own caller and raises nothing."""


class NewReads:
    """Runs first slices, now or soon.

    Attributes:
        time: the current time, seconds.
        waiting: those that wait for a later turn.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.time = loop.time
        self.waiting: Lanes[tuple[Call, FirstSlice]] = Lanes()
        self._loop = loop
        self._left_s = READING_S
        """Renewed only after a read had to wait, which saves a callback in every other turn."""
        self._due = False
        self._timer: asyncio.TimerHandle | None = None

    def begin(self, call: Call, read: FirstSlice) -> None:
        """Run a first slice in its turn. Raises EtcdError: REQUEST_TOO_MANY_REQUESTS."""
        if self._left_s > 0 and not call.backed_up:
            self._run(read)
        else:
            self.waiting.add(call.client, (call, read), len(call.body))
            self._go_on_soon()

    def _run(self, read: FirstSlice) -> None:
        began = self.time()
        read()
        self._left_s -= self.time() - began

    def _go_on_soon(self) -> None:
        if not self._due:
            self._due = True
            self._loop.call_soon(self._next)

    def _next(self) -> None:
        self._due, self._left_s = False, READING_S
        if self._timer is not None:
            self._timer.cancel()
        waiting = self.waiting
        while waiting.advance(lambda first: not first[0].backed_up):
            if self._left_s <= 0:
                self._go_on_soon()
                return
            self._run(waiting.pop()[1])
        if waiting.clients:
            self._timer = self._loop.call_later(LOOK_AGAIN_S, self._go_on_soon)
