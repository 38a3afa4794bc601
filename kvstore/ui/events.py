"""Live events for one page, a few times a second. Of a burst, it gets the newest and a count."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from typing import Final

from kvstore.client.values import with_range
from kvstore.client.watch import Watch, checked
from kvstore.monitor.commands import on_key
from kvstore.pb import kv_pb2
from kvstore.ui.arguments import Arguments, Json, text
from kvstore.ui.objects import summary
from kvstore.ui.store import Store

BATCH_EVENTS: Final = 25
BATCH_S: Final = 0.25


class Batch:
    """The events since the last message to the page."""

    def __init__(self) -> None:
        self._newest: deque[kv_pb2.Event] = deque(maxlen=BATCH_EVENTS)
        self._total = self._deletes = 0

    def add(self, events: Sequence[kv_pb2.Event]) -> None:
        self._total += len(events)
        self._deletes += sum(event.type for event in events)
        self._newest.extend(events[-BATCH_EVENTS:])

    def take(self) -> Json:
        """Return the newest events and the numbers of older ones, and start afresh."""
        shown = [_row(event) for event in self._newest]
        deletes = self._deletes - sum(not row["version"] for row in shown)
        skipped = {"puts": self._total - len(shown) - deletes, "deletes": deletes}
        self._newest.clear()
        self._total = self._deletes = 0
        return {"events": shown, "skipped": skipped}


def _row(event: kv_pb2.Event) -> Json:
    kv = event.kv
    row = {"key": text(kv.key), "revision": kv.mod_revision, "version": kv.version}
    old = None if kv.version == 1 else event.prev_kv.value
    return row | {"preview": summary(kv.key, old, kv.value)}


async def live(store: Store, arguments: Arguments) -> AsyncGenerator[Json, None]:
    """Yield the changes under a prefix from now on. Empty messages show a closed page."""
    prefix, batch = arguments.data("prefix"), Batch()
    watch = store.new_watch(progress_notify=True, prev_kv=True, **with_range(prefix, True, {}))
    checked(await watch.open())
    reading = asyncio.create_task(_read(watch, batch))
    try:
        yield {"command": on_key("watch", text(prefix), "--prefix"), "connected": True}
        while not reading.done():
            await asyncio.wait([reading], timeout=BATCH_S)
            yield batch.take() | {"connected": watch.connected}
        reading.result()
    finally:
        reading.cancel()
        watch.close()


async def _read(watch: Watch, batch: Batch) -> None:
    while True:
        batch.add(checked(await watch.read()).events)
