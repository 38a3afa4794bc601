"""Removes the revisions that a compaction has made unreadable."""

import asyncio
import logging
import time
from collections.abc import Callable

from kvstore.server.config.config import Config
from kvstore.server.rpc.core import Core
from kvstore.server.scheduling.scheduler import Work

log = logging.getLogger("server")

Observe = Callable[[float, bool], None]
"""Gets the seconds that a step took, and whether more steps follow."""


async def compact_forever(config: Config, core: Core, due: asyncio.Event, observe: Observe) -> None:
    """Remove compacted revisions, in steps that leave time for everything else.

    As in etcd, it pauses after each batch of revisions. With large values, a batch is many steps.
    """
    store = core.store
    batch = config.compaction_batch_limit
    due.set()  # the last stop may have interrupted a compaction (CMP-09)
    while True:
        await due.wait()
        due.clear()
        revisions_left = batch
        while True:
            await core.scheduler.turn(Work.BACKGROUND)
            before = store.scanned_revisions + store.removed_revisions
            if not _compact_step(core, batch, observe):
                break
            processed = store.scanned_revisions + store.removed_revisions - before
            revisions_left -= processed
            is_waiting = not processed  # blocked by a reader, a half-applied entry or a commit
            if is_waiting or revisions_left <= 0:
                await asyncio.sleep(config.compaction_sleep_s)
                revisions_left = batch


def _compact_step(core: Core, batch: int, observe: Observe) -> bool:
    if core.store.finished_compact_revision >= core.store.compact_revision:
        return core.member.compact_step(batch)
    started = time.perf_counter()
    more = core.member.compact_step(batch)
    observe(time.perf_counter() - started, more)
    if not more:
        fields = {"compact-revision": core.store.finished_compact_revision}
        log.info("finished scheduled compaction", extra=fields)
    return more
