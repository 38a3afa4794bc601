"""Removes the revisions that a compaction has made unreadable."""

import asyncio
import logging
import time
from collections.abc import Callable

from kvstore.server.config.config import DEFAULT_COMPACTION_SLEEP_S, Config
from kvstore.server.mvcc.steps import SLICE_KEYS
from kvstore.server.mvcc.store import Store
from kvstore.server.scheduling.scheduler import Work
from kvstore.server.services.core import Core
from kvstore.server.storage.backend.contract import Backend

log = logging.getLogger("server")

QUIET_REVISIONS = 64
"""Revisions in a step on a quiet member. The request that ends the quiet waits for one step."""

Observe = Callable[[float, bool], None]
"""Gets the seconds that a step took, and whether more steps follow."""


async def compact_forever(config: Config, core: Core, due: asyncio.Event, observe: Observe) -> None:
    """Remove compacted revisions, in steps that leave time for everything else.

    As in etcd, it pauses after each batch of revisions. With large values, a batch is many steps.
    A quiet member postpones the pause, unless a longer one was set to slow compactions down.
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
            before = _processed(store)
            if not _compact_step(core, batch, observe):
                break
            processed = _processed(store) - before
            revisions_left -= processed
            is_waiting = not processed  # blocked by a reader, a half-applied entry or a commit
            if is_waiting or revisions_left <= 0:
                if config.compaction_sleep_s <= DEFAULT_COMPACTION_SLEEP_S:
                    await _compact_while_quiet(config, core, observe)
                await asyncio.sleep(config.compaction_sleep_s)
                revisions_left = batch


async def _compact_while_quiet(config: Config, core: Core, observe: Observe) -> None:
    """Do one short step in each iteration of the loop, until there is input or a reason to wait."""
    store = core.store
    limit = min(config.compaction_batch_limit, QUIET_REVISIONS)
    while core.scheduler.is_quiet() and _commits_keep_up(config, store.backend):
        await asyncio.sleep(0)
        if not core.scheduler.is_quiet():
            return
        before = _processed(store)
        more = _compact_step(core, limit, observe, hashed=limit)
        if not more or _processed(store) == before:
            return


def _commits_keep_up(config: Config, backend: Backend) -> bool:
    """Return whether no commit is due or running. A busy loop would keep the GIL from it."""
    is_committing = backend.uncommitted_bytes > backend.pending_bytes
    return not is_committing and backend.pending_ops < config.backend_batch_limit


def _processed(store: Store) -> int:
    return store.scanned_revisions + store.removed_revisions


def _compact_step(core: Core, batch: int, observe: Observe, hashed: int = SLICE_KEYS) -> bool:
    """Remove up to `batch` revisions, or hash up to `hashed`. Return whether more remain."""
    core.store.compaction_hashes.slice_revisions = hashed
    if core.store.finished_compact_revision >= core.store.compact_revision:
        return core.member.compact_step(batch)
    started = time.perf_counter()
    more = core.member.compact_step(batch)
    observe(time.perf_counter() - started, more)
    if not more:
        fields = {"compact-revision": core.store.finished_compact_revision}
        log.info("finished scheduled compaction", extra=fields)
    return more
