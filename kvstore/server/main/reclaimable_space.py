"""Disk space that backups, snapshots and defragmentations borrow from the member.

A copy takes space directly. A reader of an old commit takes it too, because later commits cannot
reuse that commit's pages. Nobody knows in advance whether the member will need the space, and
refusing for that reason would block the very work that rescues a full disk. So the work may use
what is free, and is aborted if the member does need it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final

RECLAIMED: Final = "no space left on device: the member needs the rest for its writes"

RECLAIM_TIMEOUT_S: Final = 10.0
"""Longest wait for borrowed space, seconds. The member then tries to write without it."""

Failure = Callable[[str], Exception]
"""Makes the borrower's error from a reason."""


class ReclaimableSpace:
    """The borrowers at work. True if there are any."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._open: dict[asyncio.Future[None], Callable[[], None]] = {}
        """The end of each loan, and the function that aborts its work."""

    def __bool__(self) -> bool:
        return bool(self._open)

    @contextmanager
    def occupy(self, abort: Callable[[], None]) -> Iterator[None]:
        """Borrow while the context is open. After `abort`, free the space and leave it."""
        ended: asyncio.Future[None] = self._loop.create_future()
        self._open[ended] = abort
        try:
            yield
        finally:
            del self._open[ended]
            ended.set_result(None)

    def until_done(self, freeing: asyncio.Future[None]) -> None:
        """Borrow space that is already being freed. A recall only waits for that."""
        self._open[freeing] = lambda: None
        freeing.add_done_callback(self._open.pop)

    @asynccontextmanager
    async def until_reclaimed(self, failure: Failure) -> AsyncIterator[None]:
        """Borrow for work that can be cancelled. A recall cancels it and raises `failure`."""
        limit = asyncio.timeout(None)

        def abort() -> None:
            if not limit.expired():
                limit.reschedule(self._loop.time())

        try:
            async with limit:
                with self.occupy(abort):
                    yield
        except TimeoutError:
            if not limit.expired():
                raise
            raise failure(RECLAIMED) from None

    async def reclaim(self) -> None:
        """Abort all borrowers, and wait until they have freed their space."""
        if self._open:
            for abort in self._open.values():
                abort()
            await asyncio.wait(list(self._open), timeout=RECLAIM_TIMEOUT_S)

    def reclaim_from_thread(self) -> None:
        """Do `reclaim` for a thread other than the event loop's, and block until it is done."""
        with suppress(TimeoutError):
            asyncio.run_coroutine_threadsafe(self.reclaim(), self._loop).result(RECLAIM_TIMEOUT_S)
