"""Green threads: grpcio cooperates with gevent once it is told to, and never with eventlet."""

from __future__ import annotations

import functools
import os
import sys
import threading
from collections.abc import Callable
from typing import Final, Protocol

POOL_THREADS: Final = 1024
"""Each busy channel takes a thread from gevent's pool, which by default has only ten."""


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


def cooperate() -> None:
    """Make grpcio's waits yield to other greenlets, if gevent is in use."""
    if under_gevent():
        _init_gevent(os.getpid())


@functools.cache
def _init_gevent(pid: int) -> None:
    from grpc.experimental.gevent import init_gevent

    pool = sys.modules["gevent"].get_hub().threadpool
    pool.maxsize = max(pool.maxsize, POOL_THREADS)
    init_gevent()


def spawn(function: Callable[[], None]) -> Joinable:
    """Run a function in the background."""
    if under_gevent():  # a patched Thread prints a traceback when it ends in a forked child
        greenlet: Joinable = sys.modules["gevent"].spawn(function)
        return greenlet
    thread = threading.Thread(target=function, name="kvstore.client", daemon=True)
    thread.start()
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
    cooperate()


def require_real_threads() -> None:
    """Raise RuntimeError if grpc.aio's polling thread would be a greenlet, and block the loop."""
    if under_gevent() or under_eventlet():
        name = "gevent" if under_gevent() else "eventlet"
        raise RuntimeError(f"AsyncClient cannot work once {name} has patched threads: use Client")
