"""Keep grpcio usable in a forked child, or raise an error that says why it is not.

A child hangs or crashes if a thread was inside grpcio at the fork, or if it closes grpcio's file
descriptors, as daemons and `subprocess` do. So a fork first closes all channels, each after its
last call, and lets grpcio shut down. Then both processes open new channels, and watches resume.
"""

import contextlib
import functools
import gc
import os
import threading
import time
import weakref
from collections.abc import Iterator
from typing import Any, Final, Protocol

import grpc
from grpc._cython import cygrpc

from kvstore.client import green, worker, worker_pool
from kvstore.system import libc, procfs
from kvstore.system.clock import monotonic

DRAIN_S: Final = 3.0
"""The longest time that a fork waits for calls."""
ENDING_S: Final = 1.0
"""The longest time that a fork then waits for grpcio's threads."""
BRIEF_S: Final = 0.02
"""Replaces `DRAIN_S` or `ENDING_S` where waiting is unlikely to help."""
POLL_S: Final = 0.001
_ASYNC: Final = "was using AsyncClient or grpc.aio: fork before its first call or after closing it"
_BUSY: Final = "had a gRPC call or stream under way: fork before it starts or after it ends"
_DISABLED: Final = "had a gRPC channel open with GRPC_ENABLE_FORK_SUPPORT off: unset that variable"
_USE_SPAWN: Final = "use multiprocessing's start method 'spawn'"
_WITHOUT_HOOKS: Final = (
    "had a mirror, watch or call under way, and ran none of Python's fork hooks. Under uWSGI, pass"
    " --lazy-apps or --py-call-uwsgi-fork-hooks. Elsewhere, fork before the first call"
)
_CORE_THREADS: Final = ("event_engine", "lifeguard", "grpc_", "default-executo", "resolver-execut")
"""Name prefixes of the threads of grpcio's C core, which has no other way to show that it ended."""


class Channel(Protocol):
    """The part of a channel that the fork hooks use."""

    @property
    def active(self) -> bool:
        """Whether the channel is open, or a thread is still using it."""

    @property
    def held(self) -> bool:
        """Whether a call or stream is under way."""

    def wind_down(self) -> None:
        """Close the channel once its calls have ended. Its watches move to the next channel."""


class Forks:
    """The fork hooks, which track the channels of all clients in this process."""

    def __init__(self) -> None:
        self._forking: set[int] = set()
        self._opening: set[int] = set()
        """The threads that are forking, and those that are opening a channel."""
        self._pid = os.getpid()
        self._channels: weakref.WeakValueDictionary[int, Channel] = weakref.WeakValueDictionary()
        self._overdue: weakref.WeakSet[Channel] = weakref.WeakSet()
        """The channels that were still active after a fork's wait."""
        self._inherited: list[Channel] = []
        """Keeps the parent's channels from the garbage collector, which would close them."""
        self.async_clients: weakref.WeakSet[object] = weakref.WeakSet()
        """Each user of grpc.aio that is not closed yet."""
        self._spare: list[Any] = []
        """A channel that never connects. It keeps grpcio from shutting down except for a fork."""
        self._used_elsewhere = False
        """Whether grpcio kept running at the last fork, because the program uses it too."""
        self._obstacle = self._parents_obstacle = ""

    def add(self, channel: Channel) -> None:
        self._channels[id(channel)] = channel

    @contextlib.contextmanager
    def opening(self) -> Iterator[bool]:
        """Yield whether a channel may be opened now. If so, forks wait until the block ends."""
        if self._forking:
            yield False
            return
        self._opening.add(thread := threading.get_ident())
        try:
            yield not self._forking
        finally:
            self._opening.discard(thread)

    def is_usable(self) -> bool:
        """Return whether a new channel would work in this process."""
        if self._pid != os.getpid():  # a fork in C code, such as uWSGI's, runs no hooks
            if self.async_clients:
                self._inherit(f"{_ASYNC}. Under uWSGI, pass --lazy-apps")
            elif any(channel.held for channel in self._active()):
                self._inherit(_WITHOUT_HOOKS)
            elif self._spare and _fork_support_is_off():
                self._inherit(_DISABLED)
            else:
                self._inherit("")
        return not self._parents_obstacle

    def require_usable(self) -> None:
        """Raise RuntimeError if a new channel would not work in this process."""
        if not self.is_usable():
            raise RuntimeError(
                "grpcio cannot work in this forked process, because its parent"
                f" {self._parents_obstacle}"
            )
        if not self._spare:
            self._spare.append(grpc.insecure_channel("unix:-"))
            _register_after_grpcio()

    def before(self) -> None:
        if threading.get_ident() in self._forking:  # the hook is registered twice
            return
        self._forking.add(threading.get_ident())
        self._obstacle = _BUSY  # stays if Ctrl-C ends the wait
        if self._opening or self._active():
            self._drain()
        self._obstacle = self._find_obstacle()

    def after_in_parent(self) -> None:
        self._forking.discard(threading.get_ident())

    def after_in_child(self) -> None:
        self._inherit(self._obstacle and f"{self._obstacle}, or {_USE_SPAWN}")

    def _inherit(self, obstacle: str) -> None:
        self._parents_obstacle = self._parents_obstacle or obstacle
        self._inherited += self._active()
        self._channels = weakref.WeakValueDictionary()
        self._pid = os.getpid()
        self._forking.clear()
        self._opening.clear()

    def _active(self) -> list[Channel]:
        channels = (reference() for reference in self._channels.valuerefs())
        return [channel for channel in channels if channel is not None and channel.active]

    def _drain(self) -> None:
        """Wait until no channel is active. An endless call delays only the first fork.

        The calls of grpc.aio cannot end while their loop forks. Its idle channels are closed all
        the same, because an open stream can crash even a child that does not use grpcio.
        """
        deadline = monotonic() + (BRIEF_S if self.async_clients else DRAIN_S)
        while self._opening or self._active():
            channels = self._active()
            for channel in channels:
                channel.wind_down()
            time.sleep(POLL_S)
            if monotonic() > deadline or any(c in self._overdue for c in channels):
                self._overdue.update(self._active())
                return

    def _find_obstacle(self) -> str:
        if self.async_clients:
            return _ASYNC
        if self._active():
            return _BUSY
        if self._spare:
            self._shut_down_grpcio()
        if self._used_elsewhere and _fork_support_is_off():
            return _DISABLED
        return next(filter(None, _pollers()), "")

    def _shut_down_grpcio(self) -> None:
        """Wait for grpcio's threads to end: a child forked earlier inherits a locked mutex."""
        while self._spare:
            worker.call(lambda: self._spare.pop().close())
        worker_pool.stop(worker.ENDING_S)  # Python warns of a fork with threads
        green.wait_for_helper()
        if _pollers() and not self._used_elsewhere:
            gc.collect()  # grpc.aio's poller runs until the last of its objects is freed
        deadline = monotonic() + (BRIEF_S if self._used_elsewhere else ENDING_S)
        while (running := bool(_pollers()) or _core_is_running()) and monotonic() < deadline:
            time.sleep(POLL_S)
        self._used_elsewhere = running
        if not procfs.mounted():
            time.sleep(BRIEF_S)


def _fork_support_is_off() -> bool:
    return os.environ.get("GRPC_ENABLE_FORK_SUPPORT", "").lower() in ("0", "false", "no")


def _core_is_running() -> bool:
    return any(name.startswith(_CORE_THREADS) for name in procfs.thread_names())


def _pollers() -> list[str]:
    """Return, for each of grpcio's Python threads, why it would break a forked child, or ""."""
    reasons = []
    for thread in threading.enumerate():
        target = getattr(thread, "_target", None)
        module = getattr(target, "__module__", None)
        if isinstance(getattr(target, "__self__", None), cygrpc.PollerCompletionQueue):
            reasons.append(_ASYNC)
        elif module == "grpc._server":
            reasons.append(_BUSY)
        elif module == cygrpc.__name__:  # it wraps the threads of streams and futures
            reasons.append("")
    return reasons


@functools.cache
def _register_after_grpcio() -> None:
    """Register our fork hook again, so that it runs before grpcio's, which freezes all calls."""
    _register()


def _register() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(
            before=FORKS.before,
            after_in_parent=FORKS.after_in_parent,
            after_in_child=FORKS.after_in_child,
        )


FORKS: Final = Forks()
_register()
libc.forget_waiters_at_forks()  # an idle worker is such a waiter
