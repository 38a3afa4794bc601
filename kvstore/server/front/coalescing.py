"""Write coalescing for all connections of a process, and their way to the scheduler.

Answers that are made together leave together: `run` sends them when its work is done, without
another iteration of the event loop. On an idle member, it first does what that work has left for
`soon`. A request and its messages, or a write's answer and its events, then take one iteration.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from kvstore.server.scheduling.scheduler import Scheduler, Work

LAZY_S: Final = 0.01
"""Longest wait of the answer to a PING. Go's gRPC sends a PING and a window update for each
response, unless its last PING is unanswered. So the wait spares both sides most of them."""

log = logging.getLogger("kvstore.front.turn")


class Flushable(Protocol):
    """A connection."""

    def flush(self) -> None:
        """Send what has gathered."""

    def go_on(self) -> None:
        """Handle what was put off."""

    def abort(self) -> None:
        """End the connection at once."""


class WriteCoalescer:
    """See above.

    Attributes:
        scheduler: decides when connections may handle their input.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, scheduler: Scheduler | None = None) -> None:
        self.scheduler = scheduler or Scheduler()
        self._loop = loop
        self._unflushed: list[Flushable] = []
        self._lazy: dict[Callable[[], None], None] = {}
        self._coalescing = False
        self._queued: deque[Callable[[], object]] = deque()

    def soon(self, work: Callable[[], object]) -> None:
        """Do something after the present event, and after all input that has arrived with it."""
        if self._coalescing:
            self._queued.append(work)
        else:
            self._loop.call_soon(self.run, work)

    def flush_soon(self, protocol: Flushable) -> None:
        """Flush a connection soon."""
        if not self._unflushed and not self._coalescing:
            self._loop.call_soon(self.flush)
        self._unflushed.append(protocol)

    def lazily(self, send: Callable[[], None]) -> None:
        """Call a function within `LAZY_S`."""
        if not self._lazy:
            self._loop.call_later(LAZY_S, self.run, self._send_lazy)
        self._lazy[send] = None

    def _send_lazy(self) -> None:
        lazy, self._lazy = self._lazy, {}
        for send in lazy:
            send()

    def run(self, work: Callable[[], object]) -> None:
        """Do something that may answer many clients, and send all answers at its end."""
        if self._coalescing:
            work()
            return
        self._coalescing, flush_is_due, queued = True, bool(self._unflushed), self._queued
        try:
            work()
            while queued and self.scheduler.is_idle():
                queued.popleft()()
        finally:
            self._coalescing = False
            while queued:
                self._loop.call_soon(self.run, queued.popleft())
            if self._unflushed and not flush_is_due:
                self.flush()

    def flush(self) -> None:
        """Send what all connections have gathered."""
        unflushed, self._unflushed = self._unflushed, []
        for protocol in unflushed:
            _run_or_abort(protocol, protocol.flush)

    def defer(self, protocol: Flushable, *, busy: bool, work: Work = Work.REQUESTS) -> None:
        """Let a connection go on in its turn. `busy`: whether it has just had one."""
        self.scheduler.submit(work, partial(_run_or_abort, protocol, protocol.go_on), served=busy)


def _run_or_abort(protocol: Flushable, step: Callable[[], None]) -> bool:
    """Do a step of a connection, as a job. A failure ends only that connection."""
    try:
        step()
    except Exception:
        log.exception("a connection has failed")
        protocol.abort()
    return False
