"""The pools of `concurrent.futures`, and so `asyncio.to_thread`, on simulated threads.

An executor that was made at import time is one object for all processes and seeds. So its workers
and jobs are kept here, for each incarnation.
"""

import asyncio
import pickle
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future, ProcessPoolExecutor, ThreadPoolExecutor
from concurrent.futures.thread import BrokenThreadPool
from contextvars import Context
from functools import partial
from typing import Any

from kvstore.system.cpython import Function, Wrap
from kvstore.testing.simulation import fibers, locks, patching
from kvstore.testing.simulation.event_loop import (
    Incarnation,
    ProgramLoop,
    RunEnded,
    Thread,
    running,
)
from kvstore.testing.simulation.patching import Patches, inside
from kvstore.testing.simulation.unretrieved import FAULT_ERRORS


class _Job(Future[Any]):
    """A future that hashes by its sequence number, so that set order is deterministic."""

    def __init__(self, number: int) -> None:
        super().__init__()
        self._number = number

    def __hash__(self) -> int:
        return self._number


class _Pool:
    """The state of an executor in one incarnation. An idle worker has no greenlet."""

    def __init__(self, incarnation: Incarnation, executor: Any, name: str) -> None:
        self._incarnation = incarnation
        self._executor = executor
        self._name = name
        self._queue: deque[tuple[_Job, Callable[[], object]]] = deque()
        self._idle: deque[tuple[Thread, Context]] = deque()
        self._workers = 0
        self._closed = self._broken = False

    def is_idle(self) -> bool:
        return len(self._idle) == self._workers

    def submit(self, function: Callable[[], object]) -> Future[Any]:
        if self._broken:
            raise BrokenThreadPool("A thread initializer failed")
        if self._closed:
            raise RuntimeError("cannot schedule new futures after shutdown")
        job = _Job(self._incarnation.loops[0].next_number())
        self._queue.append((job, function))
        if self._idle:
            self._start(*self._idle.popleft(), is_new=False)
        elif self._workers < self._executor._max_workers:
            self._workers += 1
            thread = Thread(self._incarnation, f"{self._name}_{self._workers - 1}")
            self._start(thread, Context(), is_new=True)
        return job

    def _start(self, thread: Thread, context: Context, *, is_new: bool) -> None:
        fibers.start(thread, partial(context.run, self._work, thread, context, is_new))

    def _work(self, thread: Thread, context: Context, is_new: bool) -> None:
        if is_new:
            self._initialize()
        while self._queue:
            job, function = self._queue.popleft()
            if not job.set_running_or_notify_cancel():
                continue
            try:
                if self._broken:
                    raise BrokenThreadPool("A thread initializer failed")
                result = function()
            except RunEnded, KeyboardInterrupt:
                raise
            except BaseException as error:
                job.set_exception(error)
            else:
                job.set_result(result)
        self._idle.append((thread, context))
        locks.wake(self)

    def _initialize(self) -> None:
        executor = self._executor
        try:
            if isinstance(executor, ThreadPoolExecutor):
                executor._create_worker_context().initialize()
            elif executor._initializer is not None:
                executor._initializer(*executor._initargs)
        except Exception as error:
            self._broken = True
            running().fail(error)

    def shutdown(self, wait: bool, cancel_futures: bool) -> None:
        self._closed = True
        while cancel_futures and self._queue:
            self._queue.popleft()[0].cancel()
        if wait and not self.is_idle():
            locks.wait_until(self, self.is_idle)

    async def finish(self) -> None:
        while not self.is_idle():
            await locks.woken(self)


class _Pools:
    def __init__(self, incarnation: Incarnation) -> None:
        self._incarnation = incarnation
        self.all: dict[Executor, _Pool] = {}
        self.defaults: dict[ProgramLoop, Executor] = {}

    def of(self, executor: Executor) -> _Pool:
        if executor not in self.all:
            name = getattr(executor, "_thread_name_prefix", "ProcessPoolExecutor")
            if name.startswith("ThreadPoolExecutor-"):  # the default name depends on earlier runs
                name = f"ThreadPoolExecutor-{len(self.all)}"
            self.all[executor] = _Pool(self._incarnation, executor, name)
        return self.all[executor]


async def finish_default_jobs(loop: ProgramLoop) -> None:
    """Wait for the jobs in a loop's default executor."""
    pools = loop.incarnation.singleton(_Pools)
    if (executor := pools.defaults.pop(loop, None)) is not None:
        await pools.of(executor).finish()


async def finish_jobs(loop: ProgramLoop) -> None:
    """Wait for all jobs, as Python does before it exits. `asyncio.run` first cancels the tasks."""
    pools = loop.incarnation.singleton(_Pools).all
    while busy := [pool for pool in pools.values() if not pool.is_idle()]:
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await busy[0].finish()


def _submit(_: Function, executor: Executor, function: Function, /, *args: Any, **kw: Any) -> Any:
    call = partial(function, *args, **kw)
    if isinstance(executor, ProcessPoolExecutor):
        return (
            running()
            .incarnation.singleton(_Pools)
            .of(executor)
            .submit(lambda: _through_pickle(_through_pickle(call)()))
        )
    return running().incarnation.singleton(_Pools).of(executor).submit(call)


def _through_pickle(value: object) -> Any:
    return pickle.loads(pickle.dumps(value))


def _shutdown(
    _: Function, executor: Executor, wait: bool = True, *, cancel_futures: bool = False
) -> None:
    running().incarnation.singleton(_Pools).of(executor).shutdown(wait, cancel_futures)


def _set_default(loop: ProgramLoop, executor: Executor) -> None:
    loop.incarnation.singleton(_Pools).defaults[loop] = executor


def _run_in_executor(
    loop: ProgramLoop, executor: Executor | None, function: Function, *args: Any
) -> asyncio.Future[Any]:
    defaults = loop.incarnation.singleton(_Pools).defaults
    if executor is None:
        if loop not in defaults:
            defaults[loop] = ThreadPoolExecutor(thread_name_prefix="asyncio")
        executor = defaults[loop]
    job = executor.submit(function, *args)
    result = asyncio.wrap_future(job, loop=loop)

    def ignore_fault_error(_: object) -> None:
        """Ignore a job's fault-induced error if its caller has already cancelled the wait."""
        if result.cancelled() and isinstance(job._exception, FAULT_ERRORS):
            loop.incarnation.failures.mark_retrieved(job)

    job.add_done_callback(ignore_fault_error)
    result.add_done_callback(ignore_fault_error)
    return result


def _set_exception(original: Function, future: Future[Any], error: BaseException) -> None:
    running().incarnation.failures.add_job(future, error)
    original(future, error)


def _retrieve(original: Function, future: Future[Any], timeout: float | None = None) -> Any:
    try:
        return original(future, timeout)
    finally:
        running().incarnation.failures.mark_retrieved(future)


def tracking_exit(kind: type[Exception]) -> Wrap:
    """Return a patch of an ``__exit__`` that waits for jobs, which may never end.

    While ``__exit__`` blocks, a propagating exception of type `kind` counts as unretrieved.
    """

    def leave(original: Function, manager: object, *raised: Any) -> Any:
        failures = running().incarnation.failures
        error = raised[1]
        if isinstance(error, kind) and not isinstance(error, FAULT_ERRORS):
            failures.add_job(manager, error)
        try:
            return original(manager, *raised)
        finally:
            failures.mark_retrieved(manager)

    return inside(leave)


def patches() -> Patches:
    for kind in (ThreadPoolExecutor, ProcessPoolExecutor):
        yield patching.method(kind, "submit", inside(_submit, in_imports=False))
        yield patching.method(kind, "shutdown", inside(_shutdown, in_imports=False))
    yield patching.method(ProgramLoop, "run_in_executor", lambda _: _run_in_executor)
    yield patching.method(ProgramLoop, "set_default_executor", lambda _: _set_default)
    yield patching.method(Executor, "__exit__", tracking_exit(AssertionError))
    yield patching.method(Future, "set_exception", inside(_set_exception))
    for name in ("result", "exception"):
        yield patching.method(Future, name, inside(_retrieve))
