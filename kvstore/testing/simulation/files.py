"""Cleans up a simulated process's files when it ends, as the kernel would.

Its locks are released, and a kill loses its buffers. The objects stay usable, because a module's
global may hand them to other processes.
"""

import atexit
import contextlib
import fcntl
import gc
import importlib.util
import io
import os
import time
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvstore.system.cpython import Function
from kvstore.system.files import HAS_OPEN_FILE_LOCKS, lock_range
from kvstore.testing.simulation import patching
from kvstore.testing.simulation.event_loop import Incarnation, running
from kvstore.testing.simulation.patching import Patches, inside

__tracebackhide__ = True

LOCK_POLL_S: Final = 0.01


class _Descriptors(dict[int, tuple[Incarnation, os.stat_result]]):
    """Maps descriptors to their owner and file. The file's `stat` detects a reused descriptor."""

    def add(self, descriptor: int) -> None:
        (incarnation := running().incarnation).singleton(_Files)
        self[descriptor] = incarnation, os.fstat(descriptor)

    def release_all(self, incarnation: Incarnation, free: Callable[[int], object]) -> None:
        for descriptor in [number for number, (owner, _) in self.items() if owner is incarnation]:
            with contextlib.suppress(OSError):
                if os.path.samestat(self.pop(descriptor)[1], os.fstat(descriptor)):
                    free(descriptor)


_locked_descriptors: Final = _Descriptors()
_raw_descriptors: Final = _Descriptors()
"""The descriptors from `os.open` that no file object will close."""


class _Files:
    """The open files and exit handlers of one incarnation."""

    def __init__(self, incarnation: Incarnation) -> None:
        self._incarnation = incarnation
        self.open: weakref.WeakKeyDictionary[Any, None] = weakref.WeakKeyDictionary()
        self.databases: list[Any] = []
        self.undo_at_kill: list[Callable[[], object]] = []
        incarnation.on_exit.append(self._free)
        incarnation.on_teardown.append(
            lambda: _raw_descriptors.release_all(
                incarnation, os.close if incarnation.killed else lambda _: None
            )
        )

    def _free(self) -> None:
        for file in list(self.open):
            with contextlib.suppress(OSError, ValueError):  # already closed
                (_lose_buffer if self._incarnation.killed else type(file).flush)(file)
        self.open.clear()
        _locked_descriptors.release_all(self._incarnation, _unlock)
        while self.databases:
            _release_database(self.databases.pop())
        while self._incarnation.killed and self.undo_at_kill:
            self.undo_at_kill.pop()()


def _lose_buffer(file: Any) -> None:
    if file.writable():
        descriptor = file.fileno()
        saved_fd = os.dup(descriptor)
        null = os.open(os.devnull, os.O_RDWR)
        try:
            os.dup2(null, descriptor)
            file.flush()
        finally:
            os.dup2(saved_fd, descriptor, inheritable=False)
            os.close(saved_fd)
            os.close(null)


def _unlock(descriptor: int) -> None:
    fcntl.flock(descriptor, fcntl.LOCK_UN)
    if HAS_OPEN_FILE_LOCKS:
        lock_range(descriptor, fcntl.LOCK_UN)


def _release_database(database: Any) -> None:
    import sqlite3  # some builds of Python lack it

    with contextlib.suppress(sqlite3.Error):  # already closed
        for cursor in gc.get_referrers(database):
            if isinstance(cursor, sqlite3.Cursor):
                sqlite3.Cursor.close(cursor)  # an unfinished cursor holds a lock
        cursor = sqlite3.Cursor(database)
        if database.in_transaction:
            cursor.execute("ROLLBACK")
        if cursor.execute("PRAGMA locking_mode").fetchall() == [("exclusive",)]:
            cursor.close()
            sqlite3.Connection.close(database)


def _files() -> _Files:
    return running().incarnation.singleton(_Files)


def _open(original: Function, *args: Any, **kwargs: Any) -> Any:
    file = original(*args, **kwargs)
    _raw_descriptors.pop(file.fileno(), None)
    _files().open[file] = None
    return file


def _open_raw(original: Function, *args: Any, **kwargs: Any) -> Any:
    _raw_descriptors.add(descriptor := original(*args, **kwargs))
    return descriptor


def _close_raw(original: Function, fd: int) -> None:
    _raw_descriptors.pop(fd, None)
    original(fd)


def _connect(original: Function, *args: Any, **kwargs: Any) -> Any:
    _files().databases.append(database := original(*args, **kwargs))
    return database


def _lock(attempt: Function, file: Any, operation: int, *byte_range: int) -> None:
    descriptor = file if isinstance(file, int) else file.fileno()
    if operation & fcntl.LOCK_UN:
        return attempt(descriptor, operation, *byte_range)  # type: ignore[no-any-return]
    while True:
        try:
            attempt(descriptor, operation | fcntl.LOCK_NB, *byte_range)
        except BlockingIOError:
            if operation & fcntl.LOCK_NB:
                raise
        else:
            return _locked_descriptors.add(descriptor)
        time.sleep(LOCK_POLL_S)


def _finalize(original: Function, finalizer: Any, /, *args: Any, **kwargs: Any) -> None:
    original(finalizer, *args, **kwargs)
    _files().undo_at_kill.append(finalizer.detach)


def _at_exit(original: Function, function: Function, /, *args: Any, **kwargs: Any) -> Any:
    if getattr(function, "__self__", None) is not weakref.finalize:  # shared by all processes
        _files().undo_at_kill.append(partial(atexit.unregister, function))
    return original(function, *args, **kwargs)


def patches() -> Patches:
    """Yield the patches that track which files a process opens and locks."""
    tracking = partial(inside, in_imports=False)
    yield patching.function(io.open, tracking(_open))
    yield patching.function(os.open, tracking(_open_raw))
    yield patching.function(os.close, inside(_close_raw))
    yield patching.function(fcntl.flock, tracking(_lock))
    # The usual lockf belongs to the real process, so simulated ones would not exclude each other.
    # That limit remains where Python lacks F_OFD_SETLK, as some builds for macOS do.
    lockf = (lambda _, *args: _lock(lock_range, *args)) if HAS_OPEN_FILE_LOCKS else _lock
    yield patching.function(fcntl.lockf, tracking(lockf))
    if importlib.util.find_spec("_sqlite3") is not None:
        yield patching.function(importlib.import_module("sqlite3").connect, tracking(_connect))
    yield patching.method(weakref.finalize, "__init__", tracking(_finalize))
    yield patching.function(atexit.register, tracking(_at_exit))
