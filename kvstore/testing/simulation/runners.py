"""The event loops that a blocking function makes, as `asyncio.run` and `asyncio.Runner` do."""

import asyncio
from collections.abc import Awaitable
from typing import Any, cast

from kvstore.system.cpython import Function, mutable
from kvstore.testing.simulation import executors, fibers, patching
from kvstore.testing.simulation.event_loop import ProgramLoop, running
from kvstore.testing.simulation.machines.aio import succeed
from kvstore.testing.simulation.patching import Patches, inside


class ThreadLoop(ProgramLoop):
    """A loop whose callbacks run only while a thread waits in `run_forever`."""

    def __init__(self, of: ProgramLoop) -> None:
        super().__init__(
            of.world, of.name, of.pid, may_block=of.may_block, incarnation=of.incarnation
        )
        self._stopped: asyncio.Future[None] | None = None
        self._stopping = self._closed = False
        self.stall()

    def _require_idle(self) -> None:
        if self._closed:
            raise RuntimeError("Event loop is closed")
        if self.is_running():
            raise RuntimeError("This event loop is already running")
        if not fibers.in_fiber():
            raise RuntimeError("Cannot run the event loop while another loop is running")

    def run_forever(self) -> None:
        self._require_idle()
        self.thread = fibers.this_thread(running())
        self._stopped = running().create_future()
        self.unstall()
        if self._stopping:
            self.call_soon(self.stop)
        try:
            fibers.wait(self._stopped)
        finally:
            self._stopped = None
            self._stopping = False
            self.stall()

    def run_until_complete[T](self, future: Awaitable[T]) -> T:
        self._require_idle()
        task = asyncio.ensure_future(future, loop=self)
        task.add_done_callback(stop := lambda _: self.stop())
        try:
            self.run_forever()
        finally:
            task.remove_done_callback(stop)
        if not task.done():
            raise RuntimeError("Event loop stopped before Future completed.")
        return task.result()

    def stop(self) -> None:
        self._stopping = True
        if self._stopped is not None:
            self.call_soon(succeed, self._stopped, None)

    def is_running(self) -> bool:
        return self._stopped is not None

    def is_closed(self) -> bool:
        return self._closed

    def close(self) -> None:
        if self.is_running():
            raise RuntimeError("Cannot close a running event loop")
        if not self._closed and not self.tasks:
            self.incarnation.loops.remove(self)
        self._closed = True


class _Policy:
    """An event loop policy that creates simulated loops."""

    def new_event_loop(self) -> ThreadLoop:
        return ThreadLoop(running())  # type: ignore[abstract]

    def set_event_loop(self, loop: asyncio.AbstractEventLoop | None) -> None:
        fibers.this_thread(running()).event_loop = loop

    def get_event_loop(self) -> Any:
        thread = fibers.this_thread(running())
        # An async process runs as under `asyncio.run`, which would have set its loop.
        if (loop := thread.event_loop or asyncio._get_running_loop()) is None:
            raise RuntimeError(f"There is no current event loop in thread {thread.name!r}.")
        return loop


def _new_runner(original: Function, runner: asyncio.Runner, **options: Any) -> None:
    """Replace the factory: a loop such as uvloop's would run in real time."""
    if options.get("loop_factory"):  # only without one does the runner set the thread's loop
        options["loop_factory"] = asyncio.new_event_loop
    original(runner, **options)


def _all_tasks(original: Function, loop: Any = None) -> Any:
    """Build a new set, since the order of asyncio's own set depends on other loops and runs."""
    loop = loop or asyncio.get_running_loop()
    if not isinstance(loop, ProgramLoop):
        return original(loop)
    return {task for task in loop.tasks if not task.done()}


def _hash_task(task: Any) -> int:
    """Number the tasks that a program makes itself, as in a task factory, like the loop's own."""
    if not isinstance(loop := task.get_loop(), ProgramLoop):
        return object.__hash__(task)
    if not hasattr(task, "_number"):
        task._number = loop.next_number()
    return cast(int, task._number)


async def _finish_jobs(loop: ProgramLoop, timeout: float | None = None) -> None:
    await executors.finish_default_jobs(loop)


def _fail_gathering(original: Function, future: asyncio.Future[Any], error: BaseException) -> None:
    original(future, error)
    running().incarnation.failures.add(future)


def patches() -> Patches:
    events: Any = asyncio.events
    get_policy = getattr(events, "_get_event_loop_policy", None) or events.get_event_loop_policy
    yield patching.function(get_policy, inside(lambda _: _Policy(), in_imports=False))
    yield patching.function(asyncio.all_tasks, inside(_all_tasks))
    yield patching.method(asyncio.Runner, "__init__", inside(_new_runner))
    yield mutable(asyncio.Task)
    yield patching.method(asyncio.Task, "__hash__", lambda _: _hash_task)
    yield patching.method(ProgramLoop, "shutdown_default_executor", lambda _: _finish_jobs)
    yield patching.method(asyncio.Runner, "__exit__", executors.tracking_exit(Exception))
    gathering = asyncio.tasks._GatheringFuture  # type: ignore[attr-defined]
    yield patching.method(gathering, "set_exception", inside(_fail_gathering))
