"""Writes a log without syncs, for ``--unsafe-no-fsync``.

Such a write only copies into the kernel's cache, which takes less time than handing it to a thread.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kvstore.server.storage.wal.log import Batch, Wal
from kvstore.server.storage.wal.loop_writer import LoopWriter

LOOP_BYTES = 1 << 20
"""Maximum bytes of entries that the event loop writes itself. It takes a millisecond or two."""


class DirectWriter(LoopWriter):
    """See `LoopWriter`."""

    def __init__(
        self,
        wal: Wal,
        soon: Callable[[Callable[[], None]], object],
        on_done: Callable[[int], None],
        on_error: Callable[[BaseException], None],
        *,
        metrics: Callable[[int, float, float], None] | None = None,
    ) -> None:
        """Args:
        wal: has stopped syncing.
        soon: calls a function after the present event.
        """
        super().__init__(wal, on_done, on_error, metrics)
        self._soon = soon

    def _on_loop(self, token: int, batches: list[Batch], size: int) -> bool:
        appended = self._wal.append_if_it_fits(batches) if size <= LOOP_BYTES else None
        if appended is not None:
            self._soon(partial(self._ended, token, appended))
        return appended is not None
