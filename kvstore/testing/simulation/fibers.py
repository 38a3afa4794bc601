"""Runs blocking code without threads: each function gets a greenlet, whose waits a task awaits."""

from __future__ import annotations

import asyncio
import importlib.util
import sys
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, TypeVar

from kvstore.client import runtime
from kvstore.client.runtime import Condition, Metadata
from kvstore.testing.simulation.escapes import refuse
from kvstore.testing.simulation.event_loop import SimulationError, running

T = TypeVar("T")

_MARK: Final = "is_simulated_thread"


def require_greenlet() -> None:
    """Raise SimulationError unless greenlet is installed."""
    if "greenlet" not in sys.modules and importlib.util.find_spec("greenlet") is None:
        raise SimulationError(
            "a function that is not async needs greenlet: pip install 'kvstore[simulate]'"
        )


def in_fiber() -> bool:
    """Return whether the calling code may `wait`."""
    module = sys.modules.get("greenlet")
    return module is not None and hasattr(module.getcurrent(), _MARK)


def wait(awaitable: Awaitable[T]) -> T:
    """Block the calling function until something is done."""
    if not in_fiber():
        if asyncio.iscoroutine(awaitable):
            awaitable.close()
        refuse("a call of the blocking Client in a coroutine", "use AsyncClient, or sim.spawn")
    result: T = sys.modules["greenlet"].getcurrent().parent.switch(awaitable)
    return result


async def fiber(function: Callable[..., T], *args: Any) -> T:
    """Call a blocking function."""
    require_greenlet()
    thread = importlib.import_module("greenlet").greenlet(function)
    setattr(thread, _MARK, True)
    result = thread.switch(*args)
    while not thread.dead:
        try:
            value = await result
        except GeneratorExit:
            raise
        except BaseException as error:
            result = _adopted(thread).throw(error)
        else:
            result = _adopted(thread).switch(value)
    finished: T = result
    return finished


def _adopted(thread: Any) -> Any:
    thread.parent = sys.modules["greenlet"].getcurrent()
    return thread


def run_coroutine(main: Coroutine[Any, Any, T], **_: object) -> T:
    """What `asyncio.run` does in a blocking function."""
    loop = running()
    before = loop.tasks.copy()
    try:
        return wait(loop.create_task(main))
    finally:
        for task in [task for task in loop.tasks if task not in before]:
            if task.get_coro().cr_code is not fiber.__code__:  # type: ignore[union-attr]
                task.cancel()


class _FiberCondition(runtime._TaskCondition):
    async def wait_for(self, predicate: Callable[[], object], timeout_s: float | None) -> bool:
        return wait(super().wait_for(predicate, timeout_s))


class Fibers(runtime.Tasks):
    """The runtime of `Client` in a simulation."""

    def condition(self) -> Condition:
        return _FiberCondition()

    def spawn(self, task: Coroutine[Any, Any, None]) -> None:
        super().spawn(fiber(runtime.run, task))

    start = spawn

    async def unary(self, stub: Any, request: Any, metadata: Metadata, timeout_s: float) -> Any:
        return wait(super().unary(stub, request, metadata, timeout_s))

    async def read(self, call: Any) -> Any:
        return wait(super().read(call))

    async def close(self, channels: list[Any]) -> None:
        wait(super().close(channels))
