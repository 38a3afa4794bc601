"""Makes `Lock`, `RLock` and `SimpleQueue` block a simulated thread, in virtual time.

Conditions, events, semaphores, barriers, queues and futures are built on them, so they work too.
The real lock is taken too, which keeps real threads out.
"""

import _thread
import asyncio
import contextlib
import gc
import math
import queue
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from kvstore.system.cpython import Function, replaced_attribute
from kvstore.testing.simulation import fibers, stalls
from kvstore.testing.simulation.escapes import refuse
from kvstore.testing.simulation.event_loop import Incarnation, ProgramLoop, Thread, current, running
from kvstore.testing.simulation.machines.aio import succeed
from kvstore.testing.simulation.patching import Patches, inside

__tracebackhide__ = True

_LOCK: Final[Any] = _thread.LockType
_RLOCK: Final[Any] = type(threading.RLock())
_acquire = _LOCK.acquire
_release = _LOCK.release
_real_rlock_acquire = _RLOCK.acquire
_real_rlock_release = _RLOCK.release

_waiters: Final[dict[object, list[asyncio.Future[None]]]] = {}
_holders: Final[dict[Any, Incarnation]] = {}
"""The holder of each `Lock`. It is global, because any thread may release a `Lock`."""


class _HeldLocks(dict[Any, list[Thread]]):
    """The owner of each `RLock` in one process, listed once per recursion level."""

    def __init__(self, incarnation: Incarnation) -> None:
        self._incarnation = incarnation
        self.taken: list[Any] = []
        self.taken_at = -1.0
        """When the process last acquired a `Lock`. `taken` lists the locks acquired then."""
        incarnation.on_exit.append(self._free)

    def _free(self) -> None:
        while self:
            lock, owners = self.popitem()
            for _ in owners:
                _real_rlock_release(lock)
        for lock in [
            lock for lock, incarnation in _holders.items() if incarnation is self._incarnation
        ]:
            with contextlib.suppress(RuntimeError):  # an unpatched bound method has released it
                _release_lock(lock)


def has_just_taken(loop: ProgramLoop) -> bool:
    """Return whether the loop's process holds a `Lock` that it acquired at this virtual instant."""
    held = loop.incarnation.singleton(_HeldLocks)
    just_acquired = held.taken if held.taken_at == loop.world.now else ()
    return any(_holders.get(lock) is loop.incarnation for lock in just_acquired)


async def woken(key: object, timeout_s: float = math.inf) -> None:
    """Wait until `wake` is called with `key`, or until the timeout."""
    loop = running()
    _waiters.setdefault(key, []).append(waiter := loop.create_future())
    timer = loop.call_later(timeout_s, succeed, waiter, None)
    try:
        await waiter
    finally:
        timer.cancel()
        if waiter in (others := _waiters.get(key, [])):
            others.remove(waiter)
            if not others:
                del _waiters[key]


def wake(key: object) -> None:
    """Wake all threads that wait on `key`, so that they recheck their conditions."""
    for waiter in _waiters.pop(key, ()):
        succeed(waiter, None)


def wait_until(key: object, done: Callable[[], bool], timeout_s: float = math.inf) -> bool:
    """Block the calling thread until `done()`, which is tried after each `wake`."""
    loop = running()
    end = loop.time() + timeout_s
    wait: Callable[[Awaitable[None]], None] = fibers.wait
    if stalls.is_in_greenlet(loop):
        wait = stalls.wait
    elif not fibers.in_fiber():
        if not loop.may_block or loop.dead or fibers.has_threads(loop.incarnation):
            refuse(*fibers.BLOCKING_WAIT_ERROR)
        return loop.block(timeout_s, done)
    while not done():
        if loop.time() >= end:
            return False
        wait(woken(key, end - loop.time()))
    return True


def _timeout_s(blocking: bool, timeout: float) -> float:
    return 0.0 if not blocking else math.inf if timeout == -1 else timeout


def _acquire_lock(lock: Any, blocking: bool = True, timeout: float = -1) -> bool:
    if (loop := current()) is None or (timeout != -1 and (timeout < 0 or not blocking)):
        return _acquire(lock, blocking, timeout)  # type: ignore[no-any-return]
    if not _acquire(lock, False):
        holder = _holders.get(lock)
        timeout_s = _timeout_s(blocking, timeout)
        if not timeout_s:
            return False
        if holder is None:  # a real thread holds it
            if not _acquire(lock, blocking, timeout):
                return False
        elif holder is not loop.incarnation:
            refuse(
                "a threading.Lock that two processes share",
                "make it, and what it guards, in the function of the process",
            )
        elif not wait_until(lock, partial(_acquire, lock, False), timeout_s):
            return False
    held = loop.incarnation.singleton(_HeldLocks)
    if held.taken_at != loop.world.now:
        held.taken = []
        held.taken_at = loop.world.now
    held.taken.append(lock)
    _holders[lock] = loop.incarnation
    return True


def _release_lock(lock: Any, *_: object) -> None:
    _holders.pop(lock, None)
    _release(lock)
    if lock in _waiters:
        wake(lock)


def _acquire_rlock(lock: Any, blocking: bool = True, timeout: float = -1) -> bool:
    if (loop := current()) is None:
        return _real_rlock_acquire(lock, blocking, timeout)  # type: ignore[no-any-return]
    held = loop.incarnation.singleton(_HeldLocks)
    thread = fibers.this_thread(loop)
    if lock in held and held[lock][0] is not thread:
        timeout_s = _timeout_s(blocking, timeout)
        if not timeout_s or not wait_until(lock, lambda: lock not in held, timeout_s):
            return False
    if not _real_rlock_acquire(lock, blocking, timeout):
        return False
    held.setdefault(lock, []).append(thread)
    return True


def _depth(lock: Any) -> int:
    loop = running()
    return loop.incarnation.singleton(_HeldLocks).get(lock, []).count(fibers.this_thread(loop))


def _release_rlock(lock: Any, *_: object) -> None:
    if (loop := current()) is not None and lock in (held := loop.incarnation.singleton(_HeldLocks)):
        if (owners := held[lock])[0] is not fibers.this_thread(loop):
            raise RuntimeError("cannot release un-acquired lock")
        owners.pop()
        if not owners:
            del held[lock]
            if lock in _waiters:
                wake(lock)
    _real_rlock_release(lock)


def _release_all(_: Function, lock: Any) -> int:
    if not (depth := _depth(lock)):
        raise RuntimeError("cannot release un-acquired lock")
    for _level in range(depth):
        _release_rlock(lock)
    return depth


def _restore(_: Function, lock: Any, depth: int) -> None:
    for _level in range(depth):
        _acquire_rlock(lock)


def _get(
    original: Function, simple_queue: Any, block: bool = True, timeout: float | None = None
) -> Any:
    # A coroutine of a process without threads can only be waiting for a real thread.
    is_virtual = fibers.in_fiber() or fibers.has_threads(running().incarnation)
    if is_virtual and block and simple_queue.empty() and (timeout is None or timeout > 0):
        wait_until(
            simple_queue, lambda: not simple_queue.empty(), math.inf if timeout is None else timeout
        )
        return original(simple_queue, False)
    return original(simple_queue, block, timeout)


def _put(original: Function, simple_queue: Any, *args: Any, **kwargs: Any) -> None:
    original(simple_queue, *args, **kwargs)
    wake(simple_queue)


def forget_waiters() -> None:
    """Drop the waiters that killed processes have left behind. Call it after each run."""
    _waiters.clear()


def patches() -> Patches:
    for kind, acquire, release in (
        (_LOCK, _acquire_lock, _release_lock),
        (_RLOCK, _acquire_rlock, _release_rlock),
    ):
        yield from (replaced_attribute(kind, name, acquire) for name in ("acquire", "__enter__"))
        yield from (replaced_attribute(kind, name, release) for name in ("release", "__exit__"))
    methods: list[tuple[Any, str, Function]] = [
        (_RLOCK, "_is_owned", lambda _, lock: _depth(lock) > 0),
        (_RLOCK, "_release_save", _release_all),
        (_RLOCK, "_acquire_restore", _restore),
        (queue.SimpleQueue, "get", _get),
        (queue.SimpleQueue, "put", _put),
        (queue.SimpleQueue, "put_nowait", _put),
    ]
    for kind, name, virtual in methods:
        yield replaced_attribute(kind, name, inside(virtual)(getattr(kind, name)))
    # An existing `Condition` has cached its lock's unpatched methods, so bind them again.
    kinds = (threading.Condition, *threading.Condition.__subclasses__())
    for condition in gc.get_referrers(*kinds):
        if type(condition) in kinds:
            for name in ("acquire", "release", "_is_owned", "_release_save", "_acquire_restore"):
                if hasattr(lock := getattr(condition, "_lock", None), name):
                    setattr(condition, name, getattr(lock, name))
