"""Write coalescing for all connections of a process, and deferral of their input.

`run` calls a function, and then flushes all responses that it has produced. On an idle member, the
callbacks queued by `soon` run before that flush. So one iteration of the event loop can read a
request and send its Raft messages, or send a write's response and its watch events.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from kvstore.server.containment import Owner, abort_after, contain, report
from kvstore.server.scheduling.scheduler import Scheduler, Work

PING_ACK_DELAY_S: Final = 0.01
"""Longest delay of a PING's acknowledgement. Go's gRPC sends a PING and a window update for each
response, unless its last PING is unacknowledged. So the delay avoids most of these frames."""


class Flushable(Protocol):
    """A connection whose output is coalesced and whose input can be deferred."""

    def flush(self) -> None:
        """Write the buffered output to the socket."""

    def go_on(self) -> None:
        """Process the deferred input."""

    def abort(self) -> None:
        """End the connection at once."""


class WriteCoalescer:
    """Flushes each connection once for all responses that are produced together.

    Attributes:
        scheduler: decides when connections may handle their input.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, scheduler: Scheduler | None = None) -> None:
        self.scheduler = scheduler or Scheduler()
        self._loop = loop
        self._unflushed: list[Flushable] = []
        self._lazy: dict[Callable[[], None], Owner] = {}
        self._coalescing = False
        self._queued: deque[Callable[[], object]] = deque()

    def soon(self, work: Callable[[], object]) -> None:
        """Call `work` after the current callback and all input that has arrived with it."""
        if self._coalescing:
            self._queued.append(work)
        else:
            self._loop.call_soon(self.run, work)

    def flush_soon(self, protocol: Flushable) -> None:
        if not self._unflushed and not self._coalescing:
            self._loop.call_soon(self.flush)
        self._unflushed.append(protocol)

    def lazily(self, owner: Owner, send: Callable[[], None]) -> None:
        """Call `send` within `PING_ACK_DELAY_S`, batched with other delayed output."""
        if not self._lazy:
            self._loop.call_later(PING_ACK_DELAY_S, self.run, self._send_lazy)
        self._lazy[send] = owner

    def _send_lazy(self) -> None:
        lazy, self._lazy = self._lazy, {}
        for send, owner in lazy.items():
            contain(owner, send)

    def run(self, work: Callable[[], object]) -> None:
        """Call `work`, then flush all connections to which it has written."""
        if self._coalescing:
            work()
            return
        self._coalescing = True
        flush_is_due = bool(self._unflushed)
        queued = self._queued
        try:
            work()
            while queued and self.scheduler.is_idle():
                try:
                    queued.popleft()()
                except Exception as error:  # the caller of `run` is not to blame
                    report(error)
        finally:
            self._coalescing = False
            while queued:
                self._loop.call_soon(self.run, queued.popleft())
            if self._unflushed and not flush_is_due:
                self.flush()

    def flush(self) -> None:
        unflushed, self._unflushed = self._unflushed, []
        for protocol in unflushed:
            try:  # `contain`, inlined for speed
                protocol.flush()
            except Exception as error:
                abort_after(protocol, error)

    def defer(self, protocol: Flushable, *, busy: bool, work: Work = Work.REQUESTS) -> None:
        """Resume a connection in a later time slice. `busy`: it has just used up a slice."""
        self.scheduler.submit(work, partial(_go_on, protocol), served=busy)


def _go_on(protocol: Flushable) -> bool:
    contain(protocol, protocol.go_on)
    return False
