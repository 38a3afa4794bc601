"""Runs blocking code without threads: each function runs in a greenlet that a task drives."""

import asyncio
import contextlib
import importlib.util
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import Context
from functools import partial
from typing import Any, Final

from kvstore.client import runtime, tasks
from kvstore.client.runtime import Condition, Metadata, OnAbort, Work
from kvstore.testing.simulation import stalls
from kvstore.testing.simulation.escapes import refuse
from kvstore.testing.simulation.event_loop import (
    Incarnation,
    ProgramLoop,
    SimulationError,
    Thread,
    current,
    current_greenlet,
    running,
)

BLOCKING_WAIT_ERROR: Final = (
    "a blocking wait in a coroutine",
    "use await asyncio.sleep or asyncio.Event, or wait in asyncio.to_thread",
)
_BLOCKING_CLIENT_ERROR: Final = (
    "a call of the blocking Client in a coroutine",
    "use AsyncClient, or sim.spawn",
)


def require_greenlet() -> None:
    """Raise SimulationError unless greenlet is installed."""
    if "greenlet" not in sys.modules and importlib.util.find_spec("greenlet") is None:
        raise SimulationError(
            "a function that is not async needs greenlet: pip install 'kvstore[simulate]'"
        )


def in_fiber() -> bool:
    """Return whether the calling code may `wait`."""
    loop = getattr(current_greenlet(), "simulated_in", None)
    return loop is not None and loop is current()


def this_thread(loop: ProgramLoop) -> Thread:
    """Return the simulated thread of the calling code, given its `current` loop."""
    if loop.runs_threads:
        return getattr(current_greenlet(), "thread", loop.thread)
    return loop.thread


def has_threads(incarnation: Incarnation) -> bool:
    """Return whether a process has simulated threads that are still running."""
    return incarnation.run_in_greenlet is not None and bool(incarnation.singleton(_Scheduler).tasks)


def wait[T](awaitable: Awaitable[T]) -> T:
    """Block the calling function until `awaitable` completes."""
    if not in_fiber():
        if asyncio.iscoroutine(awaitable):
            awaitable.close()
        refuse(*_BLOCKING_CLIENT_ERROR)
    result: T = current_greenlet().parent.switch(awaitable)
    return result


class _Scheduler(ProgramLoop):
    """The loop with one task per simulated thread. The program cannot see or cancel these tasks."""

    runs_threads = True

    def __init__(self, incarnation: Incarnation) -> None:
        first = incarnation.loops[0]
        super().__init__(
            first.world, first.name, first.pid, may_block=first.may_block, incarnation=incarnation
        )


def start[T](thread: Thread, function: Callable[[], T]) -> asyncio.Task[T]:
    """Call a blocking function in a thread. The task belongs to no loop of the program."""
    require_greenlet()
    loop = thread.incarnation.singleton(_Scheduler)
    if thread.number and thread.incarnation.run_in_greenlet is None:
        thread.incarnation.run_in_greenlet = partial(stalls.run_in_greenlet, loop)
    return loop.create_task(_drive(loop, thread, function), context=Context())


async def _drive[T](loop: ProgramLoop, thread: Thread, function: Callable[[], T]) -> T:
    greenlet = importlib.import_module("greenlet").greenlet(function)
    greenlet.simulated_in = loop
    greenlet.thread = thread
    loop.incarnation.greenlets[greenlet] = None
    try:
        result = _resume(greenlet, greenlet.switch)
        while not greenlet.dead:
            try:
                value = await result
            except GeneratorExit:
                raise
            except BaseException as error:
                result = _resume(greenlet, greenlet.throw, error)
            else:
                result = _resume(greenlet, greenlet.switch, value)
    finally:
        loop.incarnation.greenlets.pop(greenlet, None)
    finished: T = result
    return finished


def _resume(greenlet: Any, switch: Callable[..., Any], *args: object) -> Any:
    greenlet.parent = current_greenlet()
    loop = asyncio._get_running_loop()
    asyncio._set_running_loop(None)
    try:
        return switch(*args)
    finally:
        asyncio._set_running_loop(loop)


class _FiberCondition(tasks._TaskCondition):
    async def wait_for(self, predicate: Callable[[], object], timeout_s: float | None) -> bool:
        return wait(super().wait_for(predicate, timeout_s))


class Fibers(tasks.Tasks):
    """The runtime of `Client` in a simulation."""

    def condition(self) -> Condition:
        return _FiberCondition()

    def prepare(self) -> None:
        if not in_fiber():
            refuse(*_BLOCKING_CLIENT_ERROR)
        super().prepare()

    def _require_own_loop(self) -> None:
        """Skip the check, since any simulated thread may use the client."""

    def call(self, function: Callable[[], None]) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has ended
            function()

    async def finish(self, close: Work) -> None:
        await close()

    def abandon(self, close: Work) -> None:
        """Do nothing, since nothing interrupts a simulated thread but the end of its process."""

    def spawn(self, task: Coroutine[Any, Any, None], on_abort: OnAbort | None = None) -> None:
        started = start(Thread(running().incarnation, "kvstore.client"), partial(runtime.run, task))
        self._tasks.add(started)
        started.add_done_callback(self._tasks.discard)

    start = spawn

    async def unary(self, stub: Any, request: Any, metadata: Metadata, timeout_s: float) -> Any:
        return wait(super().unary(stub, request, metadata, timeout_s))

    async def read(self, call: Any) -> Any:
        return wait(super().read(call))

    async def close(self, channels: list[Any]) -> None:
        wait(super().close(channels))
