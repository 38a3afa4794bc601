"""asyncio on virtual time. Each incarnation of a member has an event loop on the shared queue.

The server's coroutines run here unchanged. Futures hash by creation order instead of by address, so
sets of them iterate deterministically. Thread pools are modelled: a job takes virtual time, and
runs atomically at the end of that time. When a process dies, its tasks are closed in creation
order.
"""

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor, Future
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from kvstore.testing.simulation.machines.loop import Loop, Process

THREAD_S = 0.001
"""Mean duration of a job in the default thread pool."""
PRUNE_EVERY_TASKS = 256


class SimHandle:
    """A scheduled callback: the subset of `asyncio.Handle` that tasks, futures and timeouts use.

    It is cheaper than `asyncio.Handle`, whose constructor queries the loop's debug mode.
    """

    __slots__ = ("args", "callback", "context", "is_cancelled", "loop", "time")

    def __init__(
        self,
        callback: Callable[..., object],
        args: Any,
        loop: SimEventLoop,
        context: Context | None,
        time: float = 0.0,
    ) -> None:
        self.callback = callback
        self.args = args
        self.loop = loop
        self.context = copy_context() if context is None else context
        self.is_cancelled = False
        self.time = time

    def cancel(self) -> None:
        """Drop the callback; the handle stays in its queue."""
        self.is_cancelled = True
        self.callback = do_nothing
        self.args = ()

    def cancelled(self) -> bool:
        return self.is_cancelled

    def when(self) -> float:
        return self.time

    def run(self) -> None:
        """Run the callback. Exceptions go to the loop's exception handler."""
        try:
            self.context.run(self.callback, *self.args)
        except SystemExit, KeyboardInterrupt:
            raise
        except BaseException as error:
            self.loop.call_exception_handler({"exception": error})

    def fire(self) -> None:
        if not self.is_cancelled:
            self.loop.enter(self.run)


class SimFuture(asyncio.Future[Any]):
    """A future that hashes by its sequence number, so that set order is deterministic."""

    number: int
    """Set by `SimEventLoop.create_future`: an `__init__` would slow down every future."""

    def __hash__(self) -> int:
        return self.number


class SimTask(asyncio.Task[Any]):
    """A task that hashes by its sequence number, so that set order is deterministic."""

    def __init__(
        self, coro: Coroutine[Any, Any, Any], *, loop: SimEventLoop, **options: Any
    ) -> None:
        self._number = loop.next_number()
        super().__init__(coro, loop=loop, **options)
        self._log_destroy_pending = False

    def __hash__(self) -> int:
        return self._number


class SimThread(Executor):
    """A simulated thread of a member, which runs jobs in FIFO order.

    At a crash, the running job completes with probability 1/2, and queued jobs are lost.
    """

    def __init__(
        self, loop: Loop, process: Process, name: str, mean_s: Callable[[], float]
    ) -> None:
        self._loop = loop
        self._process = process
        self._name = name
        self._mean_s = mean_s
        self._jobs: deque[Callable[[], None]] = deque()
        self.interrupted = False
        """Whether jobs were still pending at the last `submit`."""

    @property
    def busy(self) -> bool:
        return bool(self._jobs)

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Synchronously run all queued jobs and then `fn`, for a caller that blocks on it."""
        self.interrupted = bool(self._jobs)
        while self._jobs:
            self._run_first()
        done: Future[T] = Future()
        done.set_result(fn(*args, **kwargs))
        return done

    def queue(self, job: Callable[[], None]) -> None:
        self._jobs.append(job)
        if len(self._jobs) == 1:
            self._start()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Do nothing: there is no real thread."""

    def crash(self) -> None:
        if self._jobs and self._loop.random.random() < 0.5:
            self._run_first()
        self._jobs.clear()

    def _start(self) -> None:
        delay = self._loop.random.expovariate(1 / max(self._mean_s(), 1e-6))
        job = self._jobs[0]

        def end() -> None:
            if self._jobs and self._jobs[0] is job:
                self._jobs.popleft()
                if self._jobs:
                    self._start()
                job()  # last, because its callbacks may queue another job

        self._loop.after(delay, f"{self._name} thread", end, self._process)

    def _run_first(self) -> None:
        self._jobs.popleft()()


class SimEventLoop(asyncio.AbstractEventLoop):
    """The event loop of one incarnation of a process."""

    def __init__(self, loop: Loop, process: Process, name: str) -> None:
        self._loop = loop
        self._process = process
        self._incarnation_number = process.incarnation
        self._name = name
        self._ready: deque[SimHandle] = deque()
        self._draining = False
        self._last_number = 0
        self._tasks: list[SimTask] = []
        self.read_bytes_per_s = math.inf
        """How fast the threads of the default pool read data."""
        self.on_event: Callable[[], None] | None = None
        """Called before each event of the process."""
        self._label = f"{name} runs"
        self._timer_label = f"{name} timer"

    def next_number(self) -> int:
        self._last_number += 1
        return self._last_number

    @property
    def dead(self) -> bool:
        return self._process.incarnation != self._incarnation_number

    # The AbstractEventLoop interface.

    def time(self) -> float:
        return self._loop.now

    get_debug = staticmethod(bool)
    """Returns False. Every new future calls it, and a built-in is faster than a Python method."""

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> SimHandle:
        handle = SimHandle(callback, args, self, context)
        if self._process.incarnation == self._incarnation_number:
            self._ready.append(handle)
            if len(self._ready) == 1 and not self._draining:
                self._loop.at_once(self._label, self._drain, self._process)
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_later(  # type: ignore[override]
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> SimHandle:
        return self.call_at(self._loop.now + max(delay, 0.0), callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> SimHandle:
        handle = SimHandle(callback, args, self, context, when)
        if not self.dead:
            delay = max(when - self._loop.now, 0.0)
            self._loop.after(delay, self._timer_label, handle.fire, self._process)
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        future = SimFuture(loop=self)
        future.number = self.next_number()
        return future

    def create_task[T](  # type: ignore[override]
        self,
        coro: Coroutine[Any, Any, T],
        *,
        name: str | None = None,
        context: Context | None = None,
    ) -> asyncio.Task[T]:
        assert self._loop.entered is self, "asyncio may take another loop for the running one"
        if self.dead:
            coro.close()
        task = SimTask(coro, loop=self, name=name or "", context=context)
        self._tasks.append(task)
        if len(self._tasks) % PRUNE_EVERY_TASKS == 0:
            self._tasks = [task for task in self._tasks if not task.done()]
        return task

    def run_in_executor[T](  # type: ignore[override]
        self, executor: Executor | None, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        future: asyncio.Future[T] = self.create_future()

        def work() -> None:
            try:
                result = func(*args)
            except Exception as error:
                self.deliver(partial(fail, future, error))
                return
            done = partial(self.deliver, partial(succeed, future, result))
            read_s = len(result) / self.read_bytes_per_s if isinstance(result, bytes) else 0.0
            if read_s:
                self._loop.after(read_s, f"{self._name} has read", done, self._process)
            else:
                done()

        if isinstance(executor, SimThread):
            executor.queue(work)
        else:
            delay = self._loop.random.expovariate(1 / THREAD_S)
            self._loop.after(delay, f"{self._name} pool", work, self._process)
        return future

    def add_reader(  # type: ignore[override]
        self, fd: Any, callback: Callable[..., object], *args: Any
    ) -> None:
        """Register the accept callback of an `http2.ListeningSocket`."""
        fd.on_client = partial(callback, *args)

    def remove_reader(self, fd: Any) -> bool:
        fd.on_client = None
        return True

    async def connect_accepted_socket(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.BaseProtocol], sock: Any
    ) -> tuple[Any, asyncio.BaseProtocol]:
        """Attach a new protocol to `sock`, which is an `http2.Socket`."""
        protocol = protocol_factory()
        sock.attach(protocol)
        return sock, protocol

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Fail the run on any unhandled exception, unless the process is already dead."""
        if not self.dead:
            error = context.get("exception")
            if not isinstance(error, Exception):  # a stray CancelledError fails the run too
                error = AssertionError(repr(error) if error else context.get("message"))
            self._loop.fail(error)

    # Running.

    def enter[T](self, work: Callable[[], T]) -> T:
        """Call `work` inside this loop, then run ready callbacks until none is left.

        No virtual time passes, so no other member's message can interleave. Inside another
        callback, or while the process is paused, only `work` runs, and ready callbacks run later.
        """
        loop = self._loop
        outer = self._loop.entered
        loop.touched.append(self._process)
        loop.switch_to(self)
        if self.on_event is not None and outer is not self:
            self.on_event()
        if outer is not None or self._process.paused_until > loop.now:
            try:
                return work()
            finally:
                loop.switch_to(outer)
        self._draining = True
        try:
            result = work()
            self._run_ready()
            return result
        finally:
            self._draining = False
            loop.switch_to(None)
            if self._ready and not self.dead:  # an exception has interrupted the draining
                loop.at_once(self._label, self._drain, self._process)

    def deliver(self, work: Callable[[], object]) -> None:
        """Run external input after the ready callbacks, or when the process resumes. A dead process
        drops it. An exception in `work` fails the run."""
        loop = self._loop
        process = self._process
        if process.incarnation != self._incarnation_number:
            return
        if process.paused_until > loop.now:
            # One event per input, so that the invariants are checked after each.
            loop.at_once(self._label, partial(self.deliver, work), process)
        elif self._ready or loop.entered is not None:
            self.call_soon(work)
        else:
            try:
                self.enter(work)
            except SystemExit, KeyboardInterrupt:
                raise
            except BaseException as error:
                self.call_exception_handler({"exception": error})

    def _run_ready(self) -> None:
        loop = self._loop
        ready = self._ready
        process = self._process
        incarnation = self._incarnation_number
        while ready and process.incarnation == incarnation and loop.failure is None:
            handle = ready.popleft()
            if not handle.is_cancelled:
                try:  # `SimHandle.run` is inlined, because this is the hottest loop
                    handle.context.run(handle.callback, *handle.args)
                except SystemExit, KeyboardInterrupt:
                    raise
                except BaseException as error:
                    self.call_exception_handler({"exception": error})

    def _drain(self) -> None:
        self.enter(do_nothing)

    def open_tasks(self) -> int:
        return sum(not task.done() for task in self._tasks)

    def unretrieved_error(self) -> BaseException | None:
        """Return a task exception that was never retrieved, which asyncio reports only at GC."""
        for task in self._tasks:
            if task.done() and task._log_traceback:
                return task.exception()
        return None

    def close_tasks(self) -> None:
        """Close a dead process's coroutines now, so that GC timing cannot affect the run.

        A process that is still alive is marked dead first, so that closing runs no callbacks.
        """
        self._incarnation_number = -1
        self.on_event = None
        self._ready.clear()
        for task in self._tasks:
            if not task.done() and (coro := task.get_coro()) is not None:
                with contextlib.suppress(BaseException):
                    self.enter(coro.close)
        self._tasks.clear()


def do_nothing() -> None:
    pass


def succeed[T](future: asyncio.Future[T], result: T) -> None:
    if not future.done():
        future.set_result(result)


def fail(future: asyncio.Future[Any], error: Exception) -> None:
    if not future.done():
        future.set_exception(error)


def new_event_loop(loop: Loop, process: Process, name: str) -> SimEventLoop:
    """Return the event loop for a new incarnation. It has no sockets, signals or subprocesses."""
    return SimEventLoop(loop, process, name)  # type: ignore[abstract]
