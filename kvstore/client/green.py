"""Green threads: grpcio has optional support for gevent, and none for eventlet."""

from __future__ import annotations

import functools
import math
import os
import queue
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from time import monotonic
from typing import Any, Final, Protocol, TypeVar

T = TypeVar("T")

POOL_THREADS: Final = 1024
"""Each busy channel takes a thread from gevent's pool, which by default has only ten."""
POLL_S: Final = 0.005
_NAME: Final = "kvstore.client"


class Joinable(Protocol):
    """A thread or a greenlet."""

    def join(self, timeout: float | None = None) -> None: ...


def under_gevent() -> bool:
    """Return whether gevent has replaced threads with greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def under_eventlet() -> bool:
    """Return whether eventlet has replaced threads with greenlets."""
    patcher = sys.modules.get("eventlet.patcher")
    return patcher is not None and bool(patcher.is_monkey_patched("thread"))


def in_greenlet() -> bool:
    """Return whether gevent has replaced threads, and this is not a real one, as in its pool."""
    return under_gevent() and bool(sys.modules["gevent"].get_hub().main_hub)


def blocks_greenlets() -> bool:
    """Return whether a thread's wait would stop others, as after ``patch_all(thread=False)``."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or under_gevent() or not monkey.is_module_patched("socket"):
        return False
    return threading.current_thread() is threading.main_thread()


def in_pool(function: Callable[..., T], *args: object) -> T:
    """Call a blocking function in a real thread, while other greenlets go on."""
    future: Future[T] = Future()

    def call() -> None:  # the pool would print an exception
        try:
            future.set_result(function(*args))
        except Exception as error:
            future.set_exception(error)

    _pool().apply(call)
    return future.result()


def new_queue() -> queue.SimpleQueue[Any]:
    """Return a queue for `spawn`'s kind of thread. gevent may have patched only the queue."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or under_gevent():
        return queue.SimpleQueue()
    made: queue.SimpleQueue[Any] = monkey.get_original("queue", "SimpleQueue")()
    return made


def poll(predicate: Callable[[], object], timeout_s: float | None) -> bool:
    """Wait until the predicate holds, while other greenlets go on. Return False on timeout."""
    deadline = math.inf if timeout_s is None else monotonic() + timeout_s
    while not (holds := bool(predicate())) and monotonic() < deadline:
        sys.modules["gevent"].sleep(POLL_S)
    return holds


def _pool() -> Any:
    pool = sys.modules["gevent"].get_hub().threadpool
    pool.maxsize = max(pool.maxsize, POOL_THREADS)
    return pool


def cooperate() -> None:
    """Make grpcio's waits yield to other greenlets, if gevent is in use. Raises RuntimeError."""
    if in_greenlet():
        _init_gevent(os.getpid())


@functools.cache
def _init_gevent(pid: int) -> None:
    from grpc.experimental.gevent import init_gevent

    if not poll(lambda: all(thread.name != _NAME for thread in threading.enumerate()), 1):
        raise RuntimeError(
            "gevent has patched threads while a watch, lease or lock was using them: call"
            " monkey.patch_all() first"
        )
    _pool()
    init_gevent()


def spawn(function: Callable[[], None]) -> Joinable:
    """Run a function in the background."""
    if under_gevent():  # a patched Thread prints a traceback when it ends in a forked child
        greenlet: Joinable = sys.modules["gevent"].spawn(function)
        return greenlet
    thread = threading.Thread(target=function, name=_NAME, daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        # Ctrl-C can break `threading`'s wait for a thread that did start.
        if "unlocked lock" in str(error) and error.__context__ is not None:
            raise error.__context__ from None
        raise
    return thread


def current() -> Joinable:
    """Return the thread or greenlet that is running."""
    return sys.modules["gevent"].getcurrent() if under_gevent() else threading.current_thread()


def wait_for_helper() -> None:
    """Wait for the thread that grpcio runs for gevent until its last channel is closed.

    A child that is forked before it has ended hangs when it exits.
    """
    helpers = getattr(sys.modules.get("grpc._cython.cygrpc"), "g_gevent_pool", None)
    if helpers is not None and under_gevent():
        helpers.join(timeout=1)


def require_streams() -> None:
    """Raise RuntimeError if a stream would block the whole process."""
    if under_eventlet():
        raise RuntimeError(
            "watches, leases and locks cannot work under eventlet, which grpcio does not support:"
            " use gevent or real threads"
        )
    if under_gevent() and not in_greenlet():
        raise RuntimeError(
            "under gevent, watches, leases and locks cannot work in a real thread: call"
            " monkey.patch_all() first, and use them in greenlets"
        )
    cooperate()


def require_real_threads() -> None:
    """Raise RuntimeError if grpc.aio's polling thread would be a greenlet, and block the loop."""
    if under_gevent() or under_eventlet():
        name = "gevent" if under_gevent() else "eventlet"
        raise RuntimeError(f"AsyncClient cannot work once {name} has patched threads: use Client")
