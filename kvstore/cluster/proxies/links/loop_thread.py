"""An event loop in a thread of its own, so that proxies work while their owner blocks."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any

from kvstore.system.clock import monotonic


class _RealTimeLoop(asyncio.SelectorEventLoop):
    """A loop whose timers keep running while a test has frozen time."""

    def time(self) -> float:
        return monotonic()


class LoopThread:
    """A thread that runs an event loop from construction until `close`."""

    def __init__(self, name: str) -> None:
        self.loop = _RealTimeLoop()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._thread = threading.Thread(target=self.loop.run_forever, name=name, daemon=True)
        self._thread.start()

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop and return its result. Call it from another thread."""
        return asyncio.run_coroutine_threadsafe(work, self.loop).result()

    def call[T](self, function: Callable[[], T]) -> T:
        """Like `run`, for a plain function."""

        async def work() -> T:
            return function()

        return self.run(work())

    def spawn(self, work: Coroutine[Any, Any, Any]) -> None:
        """Start a task. Call it from the loop's own thread."""
        task = self.loop.create_task(work)
        self._tasks.add(task)  # an event loop has only weak references to its tasks
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.result()  # the loop logs an error now, not at some later garbage collection

    def close(self) -> None:
        self.run(_cancel_others())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()
        self.loop.close()


async def _cancel_others() -> None:
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
