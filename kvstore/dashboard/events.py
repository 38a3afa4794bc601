"""Sends live events to a page in batches.

Of a large batch, older events are only counted. The page can ask for them later, because the store
keeps them until a compaction.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from typing import Final

from kvstore.client import ClientError
from kvstore.client.values import with_range
from kvstore.client.watch import Watch, checked
from kvstore.dashboard.arguments import Arguments, Json, text
from kvstore.dashboard.history import replay_timeout
from kvstore.dashboard.monitor.commands import on_key
from kvstore.dashboard.objects import summary
from kvstore.dashboard.store import Store
from kvstore.pb import kv_pb2
from kvstore.text.kube.objects import decode

BATCH_EVENTS: Final = 100
BATCH_S: Final = 0.25
OLD_VALUE_S: Final = 5.0
"""Timeout for reading a Kubernetes object's old value. After it, only the name is shown."""


class Batch:
    """The events since the last message to the page."""

    def __init__(self) -> None:
        self._newest: deque[kv_pb2.Event] = deque(maxlen=BATCH_EVENTS)
        self._total = self._deletes = self._first_revision = 0

    def add(self, events: Sequence[kv_pb2.Event]) -> None:
        if events and not self._total:
            self._first_revision = events[0].kv.mod_revision
        self._total += len(events)
        self._deletes += sum(event.type for event in events)
        self._newest.extend(events[-BATCH_EVENTS:])

    async def take(self, store: Store) -> Json:
        """Return the newest events and counts of the skipped ones, and empty the batch."""
        shown = [event.kv for event in self._newest]
        deletes = self._deletes - sum(not kv.version for kv in shown)
        skipped = {
            "puts": self._total - len(shown) - deletes,
            "deletes": deletes,
            "first": self._first_revision,
            "last": shown[0].mod_revision if shown else 0,
        }
        self._newest.clear()
        self._total = self._deletes = 0
        rows = await asyncio.gather(*(_row(store, kv) for kv in shown))
        return {"events": rows, "skipped": skipped}


async def _row(store: Store, kv: kv_pb2.KeyValue) -> Json:
    row = {"key": text(kv.key), "revision": kv.mod_revision, "version": kv.version}
    old = None if kv.version == 1 else b""
    if kv.version > 1 and decode(kv.key, kv.value):
        # Read the old value separately: prev_kv would fetch it for every key of a large deletion.
        with contextlib.suppress(ClientError, TimeoutError):
            async with asyncio.timeout(OLD_VALUE_S):
                prior = await store.get(kv.key, revision=kv.mod_revision - 1, serializable=True)
            old = prior.kvs[0].value if prior.kvs else b""
    return row | {"preview": summary(kv.key, old, kv.value)}


async def skipped(store: Store, arguments: Arguments) -> Json:
    """Return a batch of the first `count` events under a prefix, in revisions `first` to `last`."""
    first = arguments.number("first", required=True)
    last = arguments.number("last", required=True)
    left = arguments.number("count", required=True)
    prefix = arguments.data("prefix")
    await store.view(prefix, last)  # a replay would wait for a revision that does not exist
    batch = Batch()
    replay = store.past_events(prefix, max(first - 1, 0), last, prefix=True)
    async with replay_timeout(), contextlib.aclosing(replay):
        async for event in replay:
            if not left:
                break
            batch.add([event])
            left -= 1
    return await batch.take(store)


async def live(store: Store, arguments: Arguments) -> AsyncGenerator[Json]:
    """Yield batches of changes under a prefix. Sending even empty ones detects a closed page.

    The changes follow the revision `after` (0: now), or the nearest one that the store has. They
    begin now if `after` was read under another count of `restores`. In each message, `revision`
    says how far they have been reported.
    """
    prefix = arguments.data("prefix")
    restores = await store.restores()
    view = await store.view(prefix)
    wanted = arguments.number("after") if arguments.number("restores") == restores else 0
    after = min(max(wanted or view.newest, view.oldest), view.newest)
    batch = Batch()
    keys = with_range(prefix, True, {})
    watch = store.new_watch(progress_notify=True, start_revision=after + 1, **keys)
    checked(await watch.open())
    reading = asyncio.create_task(_read(watch, batch))
    try:
        command = on_key("watch", text(prefix), "--prefix")
        yield {
            "command": command,
            "connected": True,
            "revision": after,
            "newest": view.newest,
            "restores": restores,
        }
        while not reading.done():
            await asyncio.wait([reading], timeout=BATCH_S)
            revision = watch.revision  # the watch reads on while the batch is described
            yield await batch.take(store) | {"connected": watch.connected, "revision": revision}
        reading.result()
    finally:
        reading.cancel()
        watch.close()


async def _read(watch: Watch, batch: Batch) -> None:
    while True:
        batch.add(checked(await watch.read()).events)
