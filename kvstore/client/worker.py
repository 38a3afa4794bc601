"""Jobs: calls that a worker makes for a thread of the program, which can be interrupted anywhere.

An exception from a signal handler or a time limit can leave a lock held for good. A handler or a
finalizer may call the client, which may need a lock that the interrupted code holds. So the
program's threads delegate all code that calls grpcio or takes a lock, and only wait for it.
`worker_pool` has the threads, and hands a job over without taking a lock.
"""

import _thread
import contextlib
import contextvars
import math
import os
import sys
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvstore.client import collector, green, worker_pool
from kvstore.client.errors import INHERITED, Closed, OutcomeUnknown
from kvstore.system.clock import monotonic

INTERRUPT_S: Final = 0.1
"""How often a waiting thread of the program wakes up, so that it can be interrupted. A time limit's
exception does not itself end a wait, nor does a signal that arrives just before it."""
WAKE_UPS_PER_S: Final = 200
"""Most such wake-ups in a process. Unlimited, they would slow the calls, and so cause more."""
ENDING_S: Final = 1.0
"""Longest wait for a job or a thread that has been told to end."""
COLLECTOR_S: Final = 5.0
"""Longest wait of the garbage collector for a job, which may need a lock that the stopped thread
holds. A lease with the default TTL survives such a stall."""


class Cancelled(BaseException):
    """Ends a job whose caller was interrupted."""


def interrupt_s() -> float:
    """Return how long this thread of the program may sleep. Any other may be waiting as well."""
    if threading.get_ident() == threading.main_thread().ident:  # it handles the signals
        return INTERRUPT_S
    return max(INTERRUPT_S, _thread._count() / WAKE_UPS_PER_S)  # `active_count` takes a lock


class Job[T]:
    """One function call in a worker.

    Attributes:
        cancelled: its caller was interrupted.
        cancellers: the functions that end its current waits; see `on_cancel`.
        has_caller: a thread waits for its result.
        is_for_collector: that thread is running the garbage collector.
    """

    def __init__(self, function: Callable[[], T]) -> None:
        self._function = function
        self._context = contextvars.copy_context()
        self._pid = os.getpid()
        self._results: list[T] = []
        self._errors: list[BaseException] = []
        self._begun = self._ended = self.cancelled = False
        self.cancellers: dict[object, Callable[[], object]] = {}
        self._for_caller: deque[Callable[[], object]] = deque()
        """The functions that the caller must call while it waits."""
        self._news = threading.Lock()
        """Released to wake the caller."""
        self._news.acquire()
        self.has_caller = self.is_for_collector = False

    def start(self) -> None:
        """Start the job without waiting for it."""
        if not worker_pool.submit(self._run_in_worker, self._end, self._pid):
            self._run()  # no thread can start, so take the risk of an interrupt
            self._end()

    def result(self) -> T:
        """Start the job and wait for it. An interrupt cancels it."""
        self.has_caller = True
        self.is_for_collector = collector.is_running()
        try:
            self.start()
            if self.is_for_collector:
                with collector.lending_grpcios_lock():
                    self._wait(monotonic() + COLLECTOR_S)
            else:
                self._wait(math.inf)
        except BaseException:
            self.cancelled = True  # first: the call below is itself a point of interruption
            self._wait_until_cancelled()
            raise
        if not self._ended:
            raise OutcomeUnknown(
                f"the garbage collector waits only {COLLECTOR_S:g} s for a call, which now goes on"
                " in the background; to get its result, make it outside of a finalizer"
            )
        self.cancellers.clear()
        if self._errors:
            raise self._errors.pop()
        return self._results.pop()

    def _wait_until_cancelled(self) -> None:
        """Stop a running job and wait, or its write could be sent after the caller's next one."""
        if self._begun and not self._ended and self._pid == os.getpid():
            Job(self._call_cancellers).start()  # they call grpcio, so they need a worker too
            self._wait(monotonic() + ENDING_S)

    def _wait(self, deadline: float) -> None:
        """Wait until the job ends or the deadline passes, and run `_for_caller` meanwhile."""
        while not self._ended or self._for_caller:
            if self._for_caller:
                self._for_caller.popleft()()
            elif self._pid != os.getpid():  # a signal handler has forked
                raise Closed(f"this call cannot go on: {INHERITED}")
            elif monotonic() >= deadline:
                return
            else:
                green.acquire(self._news, min(interrupt_s(), max(deadline - monotonic(), 0)))

    def _wake(self) -> None:
        with contextlib.suppress(RuntimeError):  # it is woken already
            self._news.release()

    # What workers do.

    def _run_in_worker(self) -> None:
        CURRENT.job = self
        self._run()
        CURRENT.job = None

    def _run(self) -> None:
        self._begun = True
        try:
            if self.cancelled:  # the caller may have returned: it waits only for a started job
                raise Cancelled
            self._results.append(self._context.run(self._function))
        except Cancelled:
            self._errors.append(Cancelled())  # the original's traceback keeps a connection open
        except BaseException as error:
            self._errors.append(error)
        del self._function  # free its arguments before the caller goes on

    def _end(self) -> None:
        self._ended = True
        self._wake()

    def _call_cancellers(self) -> None:
        with contextlib.suppress(KeyError):  # the job may remove the last one at any time
            while True:
                self.cancellers.popitem()[1]()


class _Current(threading.local):
    job: Job[Any] | None = None


CURRENT: Final = _Current()


def call[T](function: Callable[[], T]) -> T:
    """Call a function where nothing can interrupt it, and return its result."""
    return Job(function).result() if green.must_delegate() else function()


def call_soon(function: Callable[[], None]) -> None:
    """Like `call`, without waiting. This is all that a finalizer may do."""
    if green.must_delegate():
        Job(function).start()
    elif collector.is_running() and not sys.is_finalizing():  # threads are green
        green.spawn(function)
    else:
        function()


def on_cancel(cancel: Callable[[], object], key: object = None) -> None:
    """In a job, have `cancel` called if the caller is interrupted before the job ends."""
    if (job := CURRENT.job) is not None:
        job.cancellers[key or cancel] = cancel
        if job.cancelled:
            cancel()


def forget_cancel(key: object) -> None:
    """Undo `on_cancel`."""
    if (job := CURRENT.job) is not None:
        job.cancellers.pop(key, None)


def raise_if_cancelled() -> None:
    if (job := CURRENT.job) is not None and job.cancelled:
        raise Cancelled


def serves_collector() -> bool:
    """Return whether the garbage collector is waiting for the current job."""
    return (job := CURRENT.job) is not None and job.is_for_collector


def log_in_caller(write: Callable[..., None], *args: object) -> None:
    """Defer logging to the job's caller, which may hold logging's lock if in a signal handler."""
    job = CURRENT.job
    if job is not None and job.has_caller and not collector.is_running():
        job._for_caller.append(partial(write, *args))
        job._wake()
    else:
        write(*args)
