"""Keep grpcio usable in a forked child, or say that it is not.

A child hangs or crashes if a thread was inside grpcio at the fork. So a fork first closes all
channels, each after its last call. Afterwards both processes open new ones, and watches resume.
"""

from __future__ import annotations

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

from kvstore.client import green

INHERITED: Final = "it belongs to the process that forked this one; create it after the fork"
DRAIN_S: Final = 3.0
"""The longest time that a fork waits for calls."""
DRAIN_ASYNC_S: Final = 0.02
"""The calls of grpc.aio cannot end while their loop forks, and the child cannot use grpcio anyway.
Its channels are closed because an open stream can crash even a child that does not use them."""
POLL_S: Final = 0.001
ENDING_S: Final = 1.0
"""grpcio's threads notice within this time that their channel is closed."""
_ASYNC: Final = "was using AsyncClient or grpc.aio: fork before its first call or after closing it"
_BUSY: Final = "had a gRPC call or stream under way: fork before it starts or after it ends"
_DISABLED: Final = "had GRPC_ENABLE_FORK_SUPPORT turned off: unset that variable"
_POLLERS: Final = {"(_poll_wrapper)": _ASYNC, "(channel_spin)": _BUSY, "(_serve)": _BUSY}
"""How the names of grpcio's threads end. They reveal the program's own use of it."""


class Channel(Protocol):
    """What a fork needs of a channel."""

    @property
    def active(self) -> bool:
        """Whether it is open, or a thread is still using it."""

    @property
    def held(self) -> bool:
        """Whether a call or stream is under way."""

    def wind_down(self) -> None:
        """Close it once its calls have ended. Its watches move to the next channel."""


class Forks:
    """The channels of all clients in this process."""

    def __init__(self) -> None:
        self._forking: set[int] = set()
        self._opening: set[int] = set()
        """The threads that are forking, and those that are opening a channel."""
        self._pid = os.getpid()
        self._channels: weakref.WeakValueDictionary[int, Channel] = weakref.WeakValueDictionary()
        self._overdue: weakref.WeakSet[object] = weakref.WeakSet()
        """The channels and threads for which a fork has waited in vain."""
        self._inherited: list[Channel] = []
        """Keeps the parent's channels from the garbage collector, which would close them."""
        self.async_clients: weakref.WeakSet[object] = weakref.WeakSet()
        """Each user of grpc.aio that is not closed yet."""
        self._used = False
        """Whether a channel was opened since the last check for grpcio's threads."""
        self._obstacle = self._parents_obstacle = ""

    def add(self, channel: Channel) -> None:
        self._channels[id(channel)] = channel
        self._used = True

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

    def require_usable(self) -> None:
        """Raise RuntimeError if a new channel would not work in this process."""
        if self._pid != os.getpid():  # a fork in C code, such as uWSGI's, runs no hooks
            busy = any(channel.held for channel in self._active())
            self._obstacle = _ASYNC if self.async_clients else _BUSY if busy else ""
            self.after_in_child()
        if self._parents_obstacle:
            raise RuntimeError(
                "grpcio cannot work in this forked process, because its parent"
                f" {self._parents_obstacle}, or use multiprocessing's start method 'spawn'"
            )
        _keep_grpcio_running()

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
        self._parents_obstacle = self._parents_obstacle or self._obstacle
        self._inherited += self._active()
        self._channels = weakref.WeakValueDictionary()
        self._pid = os.getpid()
        self._forking.clear()
        self._opening.clear()

    def _active(self) -> list[Channel]:
        channels = (reference() for reference in self._channels.valuerefs())
        return [channel for channel in channels if channel is not None and channel.active]

    def _drain(self) -> None:
        """Wait until no channel is active. An endless call delays only the first fork."""
        deadline = time.monotonic() + (DRAIN_ASYNC_S if self.async_clients else DRAIN_S)
        while self._opening or self._active():
            channels = self._active()
            for channel in channels:
                channel.wind_down()
            time.sleep(POLL_S)
            if time.monotonic() > deadline or any(c in self._overdue for c in channels):
                self._overdue.update(self._active())
                return
        green.wait_for_helper()

    def _find_obstacle(self) -> str:
        if self.async_clients:
            return _ASYNC
        support = os.environ.get("GRPC_ENABLE_FORK_SUPPORT", "").lower()
        if support in ("0", "false", "no") and _keep_grpcio_running.cache_info().currsize:
            return _DISABLED
        if self._active():
            return _BUSY
        if self._used and (
            pollers := _pollers().keys() - self._overdue
        ):  # perhaps ours, and ending
            gc.collect()  # grpc.aio's runs until the last of its objects is freed
            for thread in pollers:
                with contextlib.suppress(RuntimeError):  # it is this thread, or is only starting
                    thread.join(ENDING_S)
            self._overdue.update(pollers)
        self._used = False
        return next(iter(_pollers().values()), "")


def _pollers() -> dict[threading.Thread, str]:
    """Return grpcio's threads, each with the obstacle that it is."""
    kinds = {thread: thread.name.rpartition(" ")[2] for thread in threading.enumerate()}
    return {thread: _POLLERS[kind] for thread, kind in kinds.items() if kind in _POLLERS}


@functools.cache
def _keep_grpcio_running() -> Any:
    """Hold a channel that never connects, or under gevent a server, which needs no helper thread.

    grpcio shuts down in the background after its last channel. A child that is forked meanwhile
    inherits a locked mutex, and hangs.
    """
    held = grpc.server(None) if green.under_gevent() else grpc.insecure_channel("unix:unused")
    _register()  # again: the last hook runs first, and grpcio's new one would freeze the calls
    return held


def _register() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(
            before=FORKS.before,
            after_in_parent=FORKS.after_in_parent,
            after_in_child=FORKS.after_in_child,
        )


FORKS: Final = Forks()
_register()
