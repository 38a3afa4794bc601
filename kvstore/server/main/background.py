"""The background tasks of a running member, and its clock."""

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from kvstore.server.client_port.router import GrpcRouter
from kvstore.server.config.config import Config
from kvstore.server.main.membership import Membership
from kvstore.server.observability.measurements import Measurements
from kvstore.server.observability.quota_warning import QuotaWarning
from kvstore.server.services.core import Core
from kvstore.system.libc import trim_heap

TRIM_S: Final = 0.5
"""Least time between two returns of memory to the system, seconds. Each takes milliseconds."""

log = logging.getLogger("server")


class _Work:
    """Wraps a coroutine, and closes it if it never started, to avoid a "never awaited" warning."""

    def __init__(self, awaitable: Awaitable[None]) -> None:
        self.awaitable = awaitable

    def __del__(self) -> None:
        work = self.awaitable
        if inspect.iscoroutine(work) and inspect.getcoroutinestate(work) == inspect.CORO_CREATED:
            work.close()


class Tasks:
    """Background tasks. A task that fails ends the process, because none may fail silently."""

    def __init__(self, fatal: Callable[[BaseException], None]) -> None:
        self._fatal = fatal
        self._running: set[asyncio.Task[None]] = set()

    def spawn(self, work: Awaitable[None]) -> None:
        task = asyncio.ensure_future(self._run_or_exit(_Work(work)))
        self._running.add(task)
        task.add_done_callback(self._running.discard)

    async def cancel(self) -> None:
        for task in self._running:
            task.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)

    async def _run_or_exit(self, work: _Work) -> None:
        try:
            await work.awaitable
        except asyncio.CancelledError:
            raise
        except Exception as error:
            self._fatal(error)


class Ticker:
    """The clock of one member: drives Raft, leases, watches and the member's own removal."""

    def __init__(
        self,
        config: Config,
        core: Core,
        router: GrpcRouter,
        membership: Membership,
        measured: Measurements,
    ) -> None:
        self._interval = config.heartbeat_s
        self._core = core
        self._router = router
        self._membership = membership
        self._measured = measured
        self._quota_warning = QuotaWarning(core.member.quota)
        self._sheddings = 0
        self._trim_at = 0.0

    async def run(self) -> None:
        interval = self._interval
        core = self._core
        loop = self._core.loop
        due = loop.time() + interval
        leaderless_since = loop.time()
        while True:
            while (progress_due := core.hub.next_tick(loop.time())) < due:
                await asyncio.sleep(progress_due - loop.time())
                core.hub.tick(max(progress_due, loop.time()))
            await asyncio.sleep(max(0.0, due - loop.time()))
            now = loop.time()
            if now - due > interval:
                self._report_late_tick(now - due)
            if now - due > core.election_s:
                # Extend the leases, because renewals sent during the stall are still unread.
                core.lessor.extend(now - due, latest=now + core.election_s)
            # After a stall, drop the missed ticks: a paused member would not have ticked either.
            due = max(due + interval, now + interval / 2)
            core.member.tick(now)
            core.leases.tick()
            core.hub.tick(now)
            if core.member.raft.leader:
                leaderless_since = now
            elif now - leaderless_since > 3 * core.election_s:
                self._router.leaderless()
            self._membership.tick(now)
            self._quota_warning.check()
            self._return_shed_memory(now)

    def _return_shed_memory(self, now: float) -> None:
        """Events are shed to make room for streams, but Python's objects use another heap."""
        sheddings = self._core.hub.budget.sheddings
        if sheddings != self._sheddings and now >= self._trim_at:
            self._sheddings = sheddings
            self._trim_at = now + TRIM_S
            trim_heap()

    def _report_late_tick(self, late_s: float) -> None:
        core = self._core
        if not core.member.is_leader:
            return
        self._measured.late_heartbeats += len(core.cluster.members) - 1
        fields = {
            "heartbeat-interval": f"{self._interval * 1000:.0f}ms",
            "exceeded-duration": f"{late_s * 1000:.0f}ms",
        }
        log.warning("leader failed to send out heartbeats on time", extra=fields)
