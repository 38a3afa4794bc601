"""A thread that runs calls for the main thread, where a signal handler can run at any point.

A handler may raise, which can leave a lock held for good, or call the client, which may need a lock
that the interrupted code holds. So the main thread delegates all code that calls grpcio or takes a
lock. One worker is kept. If it is busy, as during a call from a handler, another one starts.
"""

from __future__ import annotations

import contextlib
import contextvars
import os
import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Generic, TypeVar

from kvstore.client import green
from kvstore.client.errors import INHERITED, Closed

T = TypeVar("T")

NAME: Final = "kvstore.client.worker"
SIGNAL_S: Final = 0.1
"""How often a waiting main thread wakes up to run signal handlers. A signal does not itself end the
wait if it arrives just before it, or in another thread."""
ENDING_S: Final = 1.0
"""Longest wait for a job or a thread that has been told to end."""


class Cancelled(BaseException):
    """Ends a job whose caller was interrupted."""


class Job(Generic[T]):
    """One function call. Afterwards, its worker waits for the next job if `keep_worker()` holds."""

    def __init__(self, function: Callable[[], T], keep_worker: Callable[[], bool]) -> None:
        self._function, self._context = function, contextvars.copy_context()
        self._keep_worker, self._pid = keep_worker, os.getpid()
        self._results: list[T] = []
        self._errors: list[BaseException] = []
        self._ended = threading.Lock()
        self._ended.acquire()
        self._ending: threading.Thread | None = None
        """The worker's thread, if this was its last job."""
        self._begun = self.cancelled = False
        self.cancellers: dict[object, Callable[[], object]] = {}
        self.logs: deque[Callable[[], None]] = deque()

    def start(self) -> None:
        if worker := _take_idle():
            worker.inbox.put((self, worker))
            return
        worker = _Worker()
        worker.inbox.put((self, worker))
        try:
            green.spawn(partial(_serve, worker.inbox), NAME)
        except RuntimeError as error:
            if not green.is_out_of_threads(error):
                raise
            worker.inbox.get()
            self._run()
            self._ended.release()

    def result(self) -> T:
        """Start the job and wait for it. An exception from a signal handler cancels it."""
        try:
            self.start()
            while not green.acquire(self._ended, SIGNAL_S):
                self._write_logs()
                if self._pid != os.getpid():  # a signal handler has forked
                    raise Closed(f"this call cannot go on: {INHERITED}")
            self._write_logs()
        except BaseException:
            self.cancelled = True
            if self._begun and self._pid == os.getpid():
                Job(self._cancel, self._keep_worker).start()
                if not self._results and not self._errors:
                    # Wait for the job, or its write could be sent after the caller's next one.
                    self._ended.acquire(timeout=ENDING_S)
            raise
        self.cancellers.clear()
        if self._ending is not None:
            _join(self._ending)
        if self._errors:
            raise self._errors.pop()
        return self._results.pop()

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
        del self._function

    def _cancel(self) -> None:
        with contextlib.suppress(KeyError):
            while True:
                self.cancellers.popitem()[1]()

    def _write_logs(self) -> None:
        while self.logs:
            self.logs.popleft()()


class _Worker:
    """A handle to a worker thread. The thread ends when the handle is freed.

    So an interrupt between taking a worker and giving it a job leaks no thread.
    """

    thread: threading.Thread

    def __init__(self) -> None:
        self.inbox, self.pid = green.new_queue(), os.getpid()


class _Current(threading.local):
    job: Job[Any] | None = None


CURRENT: Final = _Current()
_IDLE: Final[deque[_Worker]] = deque(maxlen=1)


def _serve(inbox: Any) -> None:
    job, worker = inbox.get()
    worker.thread, freed = threading.current_thread(), weakref.ref(worker, inbox.put)
    while True:
        CURRENT.job, ended = job, job._ended
        job._run()
        if job._keep_worker():
            _IDLE.append(worker)
        else:
            job._ending = worker.thread
        CURRENT.job = job = worker = None
        ended.release()
        if (message := inbox.get()) in (freed, None):
            return
        job, worker = message
        del message


def _take_idle() -> _Worker | None:
    try:
        worker = _IDLE.pop()
    except IndexError:
        return None
    return worker if worker.pid == os.getpid() else None  # no thread survives a fork


def _join(thread: threading.Thread) -> None:
    if thread.name == NAME:  # otherwise it is a raw `_thread` thread, which cannot be joined
        thread.join(ENDING_S)


def stop() -> None:
    """End the idle worker, if there is one. The next job starts another."""
    # Not under gevent, where ending a thread that predates monkey-patching prints a traceback.
    if not (green.under_gevent() or sys.is_finalizing()) and (worker := _take_idle()):
        worker.inbox.put(None)
        _join(worker.thread)


def call(function: Callable[[], T]) -> T:
    """Call a function where no signal handler can interrupt it."""
    return Job(function, lambda: True).result() if green.interruptible() else function()


def on_cancel(cancel: Callable[[], object], key: object = None) -> None:
    """In a job, have `cancel` called if the caller is interrupted before it gets the result."""
    if (job := CURRENT.job) is not None:
        job.cancellers[key or cancel] = cancel
        if job.cancelled:
            cancel()


def raise_if_cancelled() -> None:
    if (job := CURRENT.job) is not None and job.cancelled:
        raise Cancelled


def log_in_caller(write: Callable[..., None], *args: object) -> None:
    """Defer logging to the job's caller, which may hold logging's lock if in a signal handler."""
    if (job := CURRENT.job) is None:
        write(*args)
    else:
        job.logs.append(partial(write, *args))
