"""The event loop of one life of a user's process.

Unlike a member's, it carries what the sandbox needs: the process's name, its pid and its chance.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import sys
import traceback
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextvars import Context
from functools import partial
from random import Random
from typing import Any, Final, TypeVar

from kvstore.testing.simulation.frames import passed_through_users
from kvstore.testing.world.aio import SimEventLoop, SimHandle, SimTask
from kvstore.testing.world.loop import Loop, Process

T = TypeVar("T")

LATE_S: Final = 0.001
"""Most that the timers of a process are late. So a seed decides which process runs first."""
FREE_ITERATIONS: Final = 100
SPIN_S: Final = 0.001
"""Time of each iteration after the free ones, so that others run while a task polls."""
LAST_WAITS: Final = 100
"""Waits that a task gets for its clean-up after the run. One that catches all is abandoned."""


class SimulationError(AssertionError):
    """A program does something that cannot be simulated, or a test proves nothing."""


class Escape(Exception):
    """Raised at a call that would leave the simulation. Catching it does not save the run."""


class ProgramLoop(SimEventLoop):
    """An event loop in which clocks and chance are virtual.

    Attributes:
        owner: the `Process` whose life it is; None for the simulation's own loops.
        may_block: whether its code may wait while all else goes on, as a test's code may.
        tasks: those that have not ended, oldest first.
    """

    def __init__(self, loop: Loop, name: str, pid: int, *, may_block: bool = False) -> None:
        self.state = Process()
        super().__init__(loop, self.state, name)
        self.world, self.name, self.pid, self.may_block = loop, name, pid, may_block
        self.owner: Any = None
        self.chance = Random(f"{loop.seed}/{name}/{pid}")
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self._late_s = self.chance.uniform(0.0, LATE_S)
        self._failed: list[asyncio.Task[Any]] = []
        self._handler: Any = None

    def fail(self, error: BaseException) -> None:
        """End the run with an error of this loop's code."""
        if not self.dead:
            (self.owner or self.world).fail(error)

    def enter(self, work: Callable[[], T]) -> T:
        if self.owner is None:
            return SimEventLoop.enter(self, work)
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(None, self._close_generator)
        try:
            return SimEventLoop.enter(self, work)
        finally:
            sys.set_asyncgen_hooks(*hooks)

    def _close_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        self.call_soon(lambda: self.create_task(generator.aclose()))

    def _run_ready(self) -> None:
        ready, world, state, iterations = self._ready, self.world, self.state, 0
        while ready:
            if (iterations := iterations + 1) > FREE_ITERATIONS:
                self.state.paused_until = world.now + SPIN_S
                return
            for _ in range(len(ready)):
                if state.life != self._life or world.failure is not None:
                    return
                if not (handle := ready.popleft()).off:
                    try:
                        handle.context.run(handle.callback, *handle.args)
                    except SystemExit as end:
                        self.fail(end)
                    except KeyboardInterrupt:
                        raise
                    except BaseException as error:
                        self.call_exception_handler({"exception": error})

    def call_at(  # type: ignore[override]
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> SimHandle:
        handle = SimHandle(callback, args, self, context, when)
        delay = max(when - self.world.now, 0.0) + self._late_s
        if not self.dead and delay != math.inf:
            self.world.after(delay, self._timer_label, partial(self._fire, handle), self.state)
        return handle

    def _fire(self, handle: SimHandle) -> None:
        if not handle.off:
            self.enter(partial(self._ready.append, handle))

    def create_task(  # type: ignore[override]
        self, coro: Coroutine[Any, Any, T], *, name: str | None = None, **options: Any
    ) -> asyncio.Task[T]:
        options = {key: value for key, value in options.items() if value is not None}
        task = SimTask(coro, loop=self, name=name or f"Task-{len(self.tasks)}", **options)
        self.tasks[task] = None
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        self.tasks.pop(task, None)
        if self._counts(getattr(task, "_exception", None)):
            self._failed.append(task)

    def _counts(self, error: BaseException | None) -> bool:
        """Return whether an exception that nobody catches fails the run. A library's does not."""
        if error is None or isinstance(error, AssertionError):
            return error is not None
        return self._handler is None and passed_through_users(error)

    def unheard(self) -> BaseException | None:
        """Return the exception of a task that nobody has awaited."""
        return next((task.exception() for task in self._failed if task._log_traceback), None)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Print the error, as asyncio does. One of the user's code ends the run."""
        error = context.get("exception")
        if self.dead:
            return
        if error is not None and (self.owner is None or self._counts(error)):
            self.fail(error)
        elif self._handler is not None:
            self._handler(self, context)
        else:
            self.default_exception_handler(context)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        lines = traceback.format_exception(context["exception"]) if "exception" in context else []
        self.owner.write(f"{context.get('message', 'Exception in a callback')}\n", stderr=True)
        self.owner.write("".join(lines), stderr=True)

    def set_exception_handler(self, handler: Any) -> None:
        self._handler = handler

    def get_exception_handler(self) -> Any:
        return self._handler

    def get_task_factory(self) -> None:
        return None

    def set_debug(self, enabled: bool) -> None:
        """Do nothing."""

    def add_signal_handler(self, sig: int, callback: Any, *args: Any) -> None:  # type: ignore[override]
        """Do nothing: the only signals here are SIGKILL and SIGSTOP."""

    def remove_signal_handler(self, sig: int) -> bool:
        return True

    def block(self, seconds: float, done: Callable[[], bool] | None = None) -> bool:
        """Let all else run until `done()` or for some time; return whether it is done."""
        task = asyncio.current_task(self)
        if task is not None:
            asyncio.tasks._leave_task(self, task)
        try:
            return self.world.block(self.state, self.world.now + seconds, done)
        finally:
            if task is not None:
                asyncio.tasks._enter_task(self, task)

    def kill(self) -> None:
        """Run nothing more. Its tasks stay as they are, so no ``finally`` block runs."""
        self.state.life += 1
        self.state.paused_until = 0.0

    def bury(self) -> None:
        """Close the tasks of a dead process, once the verdict no longer depends on them."""
        self.kill()
        self._ready.clear()
        for _ in range(LAST_WAITS):  # a task's clean-up may start others
            tasks, self.tasks = self.tasks, {}
            for task in tasks:
                self.enter(partial(_unwind, task.get_coro()))
        for task in self._failed:
            task.exception()
        self.tasks.clear()


class Buried(BaseException):
    """Ends a task after its run. Unlike GeneratorExit, it allows ``finally`` blocks to await."""


def _unwind(coroutine: Any) -> None:
    with contextlib.suppress(BaseException):
        for _ in range(LAST_WAITS):
            coroutine.throw(Buried)


def current() -> ProgramLoop | None:
    """Return the loop of the program whose code this thread is running, if any."""
    loop = asyncio._get_running_loop()
    return loop if isinstance(loop, ProgramLoop) and loop.world.entered is loop else None


def running() -> ProgramLoop:
    """Like `current`, but raise SimulationError outside a program."""
    if (loop := current()) is None:
        raise SimulationError("this belongs to a simulation that has ended")
    return loop
