"""The event loops of a user's process, and the state that they share with its threads.

Unlike a member's loop, each has the process's name, pid and random generator, for the sandbox.
"""

import asyncio
import contextlib
import math
import sys
import traceback
from asyncio import _get_running_loop
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextvars import Context
from functools import partial
from random import Random
from typing import Any, Final

from kvstore.testing.simulation import remains
from kvstore.testing.simulation.machines.aio import (
    SimEventLoop,
    SimFuture,
    SimHandle,
    SimTask,
    do_nothing,
)
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.loop import Process as SchedulingState
from kvstore.testing.simulation.unretrieved import Failures, was_raised

FREE_ITERATIONS: Final = 100
SPIN_S: Final = 0.001
"""Virtual pause after `FREE_ITERATIONS`, so that a polling task cannot starve other processes."""
MAX_LATENESS_S: Final = 0.001
"""Maximum random lateness of a timer, so that the seed orders timers that are due together."""
MAX_CLEANUP_WAITS: Final = 100
"""Awaits allowed in a task's clean-up after the run. A task that needs more is abandoned."""


class SimulationError(AssertionError):
    """A program does something that cannot be simulated, or a test proves nothing."""


class Escape(Exception):
    """Raised at a call that would leave the simulation. The run fails even if it is caught."""


class Thread:
    """The identity of a simulated thread.

    Attributes:
        number: its position in the order of creation; 0 for the main thread.
        event_loop: the loop that the thread has passed to `asyncio.set_event_loop`.
        thread_object: its `threading.Thread`, once the program has asked for that.
        locals: maps the id of each `threading.local` to that object and this thread's attributes.
    """

    def __init__(self, incarnation: Incarnation, name: str) -> None:
        self.incarnation = incarnation
        self.name = name
        self.number = incarnation.threads_made
        incarnation.threads_made += 1
        self.event_loop: Any = None
        self.thread_object: Any = None
        self.locals: dict[int, tuple[object, dict[str, Any]]] = {}


class Incarnation:
    """One run of a process, from its start until it exits or is killed.

    A process that the test restarts is still the same `Process`, but has lost its memory. So
    whatever the operating system would discard at an exit lives here.

    Attributes:
        process: the user's process that runs; None for the simulation's own loops.
        scheduling: tells the simulation's event queue to defer this run's events during a pause,
            and to drop them after its end.
        random_source: the source of all its randomness, derived from the seed.
        loops: its event loops that are open or still have tasks, oldest first.
        greenlets: the live greenlets of its threads and blocked loops, as an ordered set.
        failures: the exceptions of its tasks and futures that it has not retrieved.
        run_in_greenlet: runs a loop's callbacks so that they can block; see `stalls`. None until
            the process starts a thread.
        killed: whether it was ended by force, so that none of its code may run again.
        on_exit: callbacks that release what the kernel would release at exit.
        on_teardown: callbacks that remove files and other leftovers when the simulation ends.
    """

    def __init__(self, world: Loop, name: str, pid: int) -> None:
        self.process: object = None
        self.scheduling = SchedulingState()
        self.random_source = Random(f"{world.seed}/{name}/{pid}")
        self.loops: list[ProgramLoop] = []
        self.greenlets: dict[Any, None] = {}
        self.failures = Failures(world)
        self.threads_made = 0
        self.main_thread = Thread(self, "MainThread")
        self.run_in_greenlet: Callable[[ProgramLoop, Callable[[], None]], None] | None = None
        self.killed = False
        self.on_exit: list[Callable[[], None]] = []
        self.on_teardown: list[Callable[[], None]] = []
        self._singletons: dict[object, Any] = {}
        self._last_timer_set_at = -1.0
        self._timers_start_at = 0.0

    def lateness_s(self, now: float) -> float:
        """Return the random time to add to a timer that is set at `now`.

        Timers of equal length must fire in the order in which they were set, as in asyncio. So all
        timers of one instant start counting together, and never before those of an earlier instant.
        """
        if now != self._last_timer_set_at:
            self._last_timer_set_at = now
            drawn_start = now + self.random_source.random() * MAX_LATENESS_S
            self._timers_start_at = max(self._timers_start_at, drawn_start)
        return self._timers_start_at - now

    def singleton[T](self, cls: Callable[[Incarnation], T]) -> T:
        """Return this incarnation's only instance of a class, creating it on first use.

        Other modules keep their state of a process this way, such as its open files and locks.
        """
        instance: T | None = self._singletons.get(cls)
        if instance is None:
            instance = cls(self)
            self._singletons[cls] = instance
        return instance

    def tasks(self) -> list[Any]:
        """Return the unfinished tasks of all its loops."""
        return [task for loop in self.loops for task in loop.tasks]

    def exit(self) -> None:
        """Release the process's locks and files."""
        for release in self.on_exit:
            release()


class _Future(SimFuture):
    def set_exception(self, exception: Any, /) -> None:
        super().set_exception(exception)
        self._loop.incarnation.failures.add(self)  # type: ignore[attr-defined]

    def cancel(self, msg: Any = None) -> bool:
        return not self.done() and asyncio.Future.cancel(self, msg)


class _Task(SimTask):
    def cancel(self, msg: Any = None) -> bool:
        """Skip a finished task, because asyncio would mark its exception as retrieved."""
        return not self.done() and asyncio.Task.cancel(self, msg)


class ProgramLoop(SimEventLoop):
    """An event loop in which clocks are virtual and randomness is seeded.

    Attributes:
        may_block: whether its code may block while the simulation continues, as the test's may.
        thread: the simulated thread that runs the loop.
        tasks: the unfinished tasks, oldest first.
    """

    runs_threads = False
    """Whether this is the internal loop whose tasks drive the process's simulated threads."""

    def __init__(
        self,
        loop: Loop,
        name: str,
        pid: int,
        *,
        may_block: bool = False,
        incarnation: Incarnation | None = None,
    ) -> None:
        """Pass `incarnation` to add a loop to a running process. By default, a new one begins."""
        self.incarnation = incarnation = incarnation or Incarnation(loop, name, pid)
        incarnation.loops.append(self)
        self.state = incarnation.scheduling
        self.random_source = incarnation.random_source
        self.thread = incarnation.main_thread
        super().__init__(loop, self.state, name)
        self._incarnation_number = 0  # so a loop that a dead process makes is dead too
        self.world = loop
        self.name = name
        self.pid = pid
        self.may_block = may_block
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self._handler: Any = None
        self._task_factory: Any = None
        self._no_context = Context()
        self._stalled: list[SimHandle] | None = None

    @property
    def owner(self) -> Any:
        """The `Process` that owns this loop, or None for the simulation's own loops."""
        return self.incarnation.process

    @owner.setter
    def owner(self, process: Any) -> None:
        self.incarnation.process = process

    def fail(self, error: BaseException) -> None:
        """End the run with an error of this loop's code."""
        if not self.dead:
            (self.owner or self.world).fail(error)

    def enter[T](self, work: Callable[[], T]) -> T:
        if self.incarnation.process is None:
            return SimEventLoop.enter(self, work)
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(None, self._close_generator)
        try:
            return SimEventLoop.enter(self, work)
        finally:
            sys.set_asyncgen_hooks(*hooks)

    def _close_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        self.call_soon(lambda: self.create_task(generator.aclose()))

    def stall(self) -> None:
        """Defer all callbacks until `unstall`. The other loops of the process run as before."""
        self._stalled = self._stalled or []
        self._stalled += self._ready
        self._ready.clear()

    def unstall(self) -> None:
        waiting, self._stalled = self._stalled or [], None
        self.call_soon(do_nothing)  # any callback wakes the loop
        self._ready.extendleft(reversed(waiting))

    def _run_ready(self, in_greenlet: bool = False) -> None:
        if self._stalled is not None:
            self.stall()
        elif (
            self.incarnation.run_in_greenlet is not None
            and self._ready
            and not (in_greenlet or self.runs_threads)
        ):
            self.incarnation.run_in_greenlet(self, partial(self._run_ready, in_greenlet=True))
            return
        ready = self._ready
        world = self.world
        state = self.state
        iterations = 0
        while ready:
            if (iterations := iterations + 1) > FREE_ITERATIONS:
                self.state.paused_until = world.now + SPIN_S
                return
            for _ in range(len(ready)):
                if state.incarnation != self._incarnation_number or world.failure is not None:
                    return
                if not (handle := ready.popleft()).is_cancelled:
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
        now = self.world.now
        delay = max(when - now, 0.0) + self.incarnation.lateness_s(now)
        if self.state.incarnation == self._incarnation_number and delay != math.inf:
            self.world.after(delay, self._timer_label, partial(self._fire, handle), self.state)
        return handle

    def _fire(self, handle: SimHandle) -> None:
        if not handle.is_cancelled:
            self.enter(partial(self._ready.append, handle))

    def create_future(self) -> asyncio.Future[Any]:
        future = _Future(loop=self)
        future.number = self._last_number = self._last_number + 1
        return future

    def create_task[T](
        self, coro: Coroutine[Any, Any, T], *, name: str | None = None, **options: Any
    ) -> asyncio.Task[T]:
        task: asyncio.Task[T]
        if self._task_factory is None:
            if options:
                options = {key: value for key, value in options.items() if value is not None}
            task = _Task(coro, loop=self, name=name or f"Task-{len(self.tasks)}", **options)
        else:
            task = self._task_factory(self, coro, **options | ({"name": name} if name else {}))
            task._log_destroy_pending = False
        self.tasks[task] = None
        task.add_done_callback(self._on_done, context=self._no_context)
        return task

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        self.tasks.pop(task, None)
        if task._exception is not None:
            self.incarnation.failures.add(task)

    def unretrieved_error(self) -> BaseException | None:
        """Return the exception of a task of the process that nobody has awaited."""
        return self.incarnation.failures.unretrieved_error()

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Fail the run, unless the program has a handler. Failed assertions bypass that handler."""
        error = context.get("exception")
        if self.dead:
            return
        if error is not None and (self.owner is None or isinstance(error, AssertionError)):
            self.fail(error)
        elif self._handler is not None:
            self._handler(self, context)
        else:
            self.default_exception_handler(context)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if error is not None and was_raised(error):
            self.fail(error)
        lines = [] if error is None else traceback.format_exception(error)
        self.owner.write(f"{context.get('message', 'Exception in a callback')}\n", stderr=True)
        self.owner.write("".join(lines), stderr=True)

    def set_exception_handler(self, handler: Any) -> None:
        self._handler = handler

    def get_exception_handler(self) -> Any:
        return self._handler

    def set_task_factory(self, factory: Any) -> None:
        if factory is not None and not callable(factory):
            raise TypeError("task factory must be a callable or None")
        self._task_factory = factory

    def get_task_factory(self) -> Any:
        return self._task_factory

    def run_forever(self) -> None:
        raise RuntimeError("This event loop is already running")

    def run_until_complete(self, future: Any) -> Any:
        self.run_forever()

    def close(self) -> None:
        raise RuntimeError("Cannot close a running event loop")

    async def shutdown_asyncgens(self) -> None:
        """Do nothing: each generator is closed when it is freed."""

    def set_debug(self, enabled: bool) -> None:
        """Do nothing."""

    def add_signal_handler(self, sig: int, callback: Any, *args: Any) -> None:  # type: ignore[override]
        """Do nothing: the only signals here are SIGKILL and SIGSTOP."""

    def remove_signal_handler(self, sig: int) -> bool:
        return True

    def block(self, seconds: float, done: Callable[[], bool] | None = None) -> bool:
        """Run the rest of the simulation until `done()` or a timeout; return whether it is done."""
        task = asyncio.current_task(self)
        if task is not None:
            asyncio.tasks._leave_task(self, task)
        try:
            return self.world.block(self.state, self.world.now + seconds, done)
        finally:
            if task is not None:
                asyncio.tasks._enter_task(self, task)

    def kill(self) -> None:
        """Stop the process. Its tasks stay as they are, so no ``finally`` block runs."""
        self.state.incarnation += 1
        self.state.paused_until = 0.0

    def close_tasks(self) -> None:
        """Free the tasks of a dead process, once the verdict no longer depends on them."""
        self.kill()
        if self.incarnation.killed:
            self._discard()
        for _ in range(MAX_CLEANUP_WAITS):  # a task's clean-up may start others
            if not self.incarnation.tasks():
                break
            for loop in self.incarnation.loops.copy():
                tasks, loop.tasks = loop.tasks, {}
                for task in tasks:
                    loop.enter(partial(_unwind, task.get_coro()))
        self._forget_tasks()
        self.incarnation.exit()
        while self.incarnation.on_teardown:
            self.incarnation.on_teardown.pop()()

    def _discard(self) -> None:
        function = self.owner.function
        remains.disarm([task.get_coro() for task in self.incarnation.tasks()], function)
        if greenlets := [each for each in self.incarnation.greenlets if each]:
            self.enter(partial(remains.end_greenlets, greenlets, function))
        self._forget_tasks()

    def _forget_tasks(self) -> None:
        self.incarnation.greenlets.clear()
        for loop in self.incarnation.loops:
            loop._ready.clear()
            loop._stalled = None
            loop.tasks.clear()


class RunEnded(BaseException):
    """Ends a task after its run. Unlike GeneratorExit, it allows ``finally`` blocks to await."""


def _unwind(coroutine: Any) -> None:
    with contextlib.suppress(BaseException):
        for _ in range(MAX_CLEANUP_WAITS):
            coroutine.throw(RunEnded)


def _no_greenlet() -> Any:
    return None


def current_greenlet() -> Any:
    """Return the running greenlet, or None if nothing has imported that package."""
    return getattr(sys.modules.get("greenlet"), "getcurrent", _no_greenlet)()


def current() -> ProgramLoop | None:
    """Return the loop of the program whose code this thread is running, if any."""
    # asyncio reports no running loop in a simulated thread, so fall back to its greenlet.
    loop = _get_running_loop() or getattr(current_greenlet(), "simulated_in", None)
    return loop if isinstance(loop, ProgramLoop) and loop.world.entered is loop else None


def running() -> ProgramLoop:
    """Like `current`, but raise SimulationError outside a program."""
    if (loop := current()) is None:
        raise SimulationError("this belongs to a simulation that has ended")
    return loop
