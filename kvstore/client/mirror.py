"""A local copy of the keys under a prefix."""

from __future__ import annotations

import threading
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from typing import AnyStr

from kvstore.client.connection import MAX_PAUSE_S, Connection, log
from kvstore.client.errors import Closed, Compacted, RolledBack, Unavailable
from kvstore.client.kv import MAX_PAGE_KEYS, AsyncKV, Pages
from kvstore.client.resource import Resource
from kvstore.client.values import Data, decode, encode, event_of, with_range
from kvstore.client.watch import Watch, checked


class MirrorBase(Mapping[AnyStr, AnyStr]):
    """A read-only mapping by full key. Each read or loop sees the state of one revision.

    Without a connection it keeps its last state. If it cannot go on, as after the loss of a
    permission, reads raise the cause.
    """

    def __init__(self, connection: Connection, prefix: AnyStr) -> None:
        self._connection = connection
        self._prefix: AnyStr = prefix
        self._range = with_range(prefix, True, {})
        self._values: dict[AnyStr, AnyStr] = {}
        self._lock, self._changed = threading.RLock(), connection.runtime.condition()
        self._watch = Watch(connection)
        self._error: Exception | None = None
        self._closed = False
        self.revision = 0
        """The contents equal the cluster's at this revision."""

    @property
    def connected(self) -> bool:
        """False while the mirror is looking for a member, and so may be stale."""
        return self._watch.connected

    def copy(self) -> dict[AnyStr, AnyStr]:
        """Return the contents at one revision."""
        with self._lock:
            return self._current().copy()

    def __getitem__(self, key: Data) -> AnyStr:
        with self._lock:
            return self._current()[decode(encode(key), self._prefix)]

    def __len__(self) -> int:
        with self._lock:
            return len(self._current())

    def __iter__(self) -> Iterator[AnyStr]:
        return iter(self.copy())

    def items(self) -> ItemsView[AnyStr, AnyStr]:
        return self.copy().items()

    def values(self) -> ValuesView[AnyStr]:
        return self.copy().values()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._prefix!r}: {len(self._values)} keys>"

    def _current(self) -> dict[AnyStr, AnyStr]:
        if self._error:
            raise self._error.with_traceback(None)
        return self._values

    async def _start(self) -> None:
        await self._list()
        checked(await self._watch.open())
        self._connection.runtime.spawn(self._run())

    async def _list(self) -> None:
        like, page_size = self._prefix, 0
        while True:
            pages, values = Pages(AsyncKV(self._connection), page_size, **self._range), {}
            try:
                while pages.more:
                    for kv in (await pages.read()).kvs:
                        values[decode(kv.key, like)] = decode(kv.value, like)
                break
            except Compacted:  # fewer pages are harder to overtake
                page_size = 4 * page_size or MAX_PAGE_KEYS
        with self._lock:
            self._values, self.revision = values, pages.revision
        self._watch = Watch(
            self._connection, start_revision=pages.revision + 1, progress_notify=True, **self._range
        )
        self._changed.notify()

    async def _run(self) -> None:
        try:
            while not self._closed:
                try:
                    await (self._list() if self._watch.closed else self._apply_next())
                except (Compacted, RolledBack) as error:
                    log.info("the mirror of %r lists its keys again: %s", self._prefix, error)
                    self._watch.close()
                except Unavailable:
                    await self._connection.sleep(MAX_PAUSE_S)
        except Exception as error:
            self._error = None if self._closed else error
        finally:
            self._stop()

    async def _apply_next(self) -> None:
        events = [event_of(e, self._prefix) for e in checked(await self._watch.read()).events]
        with self._lock:
            for event in events:
                if event.value is None:
                    self._values.pop(event.key, None)
                else:
                    self._values[event.key] = event.value
            self.revision = self._watch.revision
        self._changed.notify()

    async def _wait_for(self, predicate: Callable[[], object], timeout_s: float | None) -> bool:
        def holds() -> object:
            result = predicate()
            if not result and self._closed:
                raise self._error or Closed("the mirror is closed")
            return result

        return await self._changed.wait_for(holds, timeout_s)

    def _stop(self) -> None:
        self._closed = True
        self._watch.close()
        self._changed.notify()


class AsyncMirror(MirrorBase[AnyStr], Resource):
    """The mapping that `AsyncClient.mirror` returns."""

    async def wait_for(
        self, predicate: Callable[[], object], timeout_s: float | None = None
    ) -> bool:
        """Wait until ``predicate()`` is true, checking after each change; False on timeout."""
        return await self._wait_for(predicate, timeout_s)

    async def close(self) -> None:
        """Stop following the cluster. The last state stays readable."""
        self._stop()
