"""One thread that reads a stream for the main thread, which is cheaper than one for each read."""

from __future__ import annotations

from collections import deque
from typing import Any

import grpc

from kvstore.client.errors import Unavailable
from kvstore.client.runtime import Runtime


class StreamReader:
    """Reads one response of a call whenever it is asked to, until it is closed."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime, self._changed = runtime, runtime.condition()
        self._asked: deque[Any] = deque()
        """The call, while a read has yet to begin."""
        self._outcomes: deque[Any] = deque()
        self._started = self._closed = False

    async def read(self, call: Any) -> Any:
        """Do `Runtime.read`. After an exception, the caller must close this."""
        if not self._started:
            self._started = True
            self._runtime.spawn(self._serve())
        self._asked.append(call)
        del call  # a traceback would keep its connection open
        self._changed.notify()
        await self._changed.wait_for(lambda: self._outcomes or self._closed, None)
        if not self._outcomes:
            raise Unavailable("the call was cancelled", grpc.StatusCode.CANCELLED)
        if isinstance(self._outcomes[0], Exception):
            raise self._outcomes.popleft()
        return self._outcomes.popleft()

    def close(self) -> None:
        """End the thread once its read has returned."""
        self._closed = True
        self._asked.clear()
        self._changed.notify()

    async def _serve(self) -> None:
        while not self._closed:
            await self._changed.wait_for(lambda: self._asked or self._closed, None)
            try:
                self._outcomes.append(await self._runtime.read(self._asked.popleft()))
            except Exception as error:
                if not self._closed:
                    self._outcomes.append(error)
            self._changed.notify()
