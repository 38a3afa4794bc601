"""The worker threads: started on demand, reused while there is work, and ended when idle.

A caller takes an idle worker's handle from `_IDLE`, and puts a job into that worker's inbox. Both
steps are atomic, and take no lock. But an interrupt can come between them. The worker is then not
listed as idle, and will never get a job. A time limit cannot tell that from a slow caller.

So a worker lives as long as its handle. The handle is always in one of four places: in `_IDLE`,
with a caller, in the inbox beside a job, or with the worker while it runs that job. If it is freed,
a weak reference puts itself into the inbox, and the worker ends. An interrupted caller thus ends
the worker by dropping the handle. An idle worker ends itself in the same way.
"""

import contextlib
import os
import queue
import sys
import weakref
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore.client import green

NAME: Final = "kvstore.client.worker"
IDLE_S: Final = 1.0
"""How long a worker waits for another job before it ends."""

type _Assignment = tuple[Callable[[], None], Callable[[], None], _Handle]
"""The two functions of `submit`, and the handle, which keeps the worker alive meanwhile."""
type _Message = _Assignment | weakref.ref[_Handle] | None
"""Anything but an assignment ends the worker."""
type _Inbox = queue.SimpleQueue[_Message]


class _Handle:
    """The right to give one worker its next job."""

    def __init__(self) -> None:
        self.inbox: _Inbox = green.new_queue()
        self.pid = os.getpid()
        self.thread: green.Joinable | None = None


_IDLE: Final[deque[_Handle]] = deque()
"""The newest comes last and is taken first, so that those which are not needed end."""


def submit(run: Callable[[], None], report: Callable[[], None], pid: int) -> bool:
    """Have a worker call two functions that never raise. Return False if no thread can start.

    Args:
        report: wakes the caller. The worker is idle by then, so the caller's next job reuses it.
        pid: the caller's process ID.
    """
    if handle := _take_idle(pid):
        handle.inbox.put((run, report, handle))
        return True
    handle = _Handle()
    inbox = handle.inbox
    inbox.put((run, report, handle))
    try:
        green.spawn(partial(_serve, inbox, weakref.ref(handle, inbox.put)), NAME)
    except RuntimeError as error:
        if not green.is_out_of_threads(error):
            raise
        inbox.get()  # or the inbox and the handle would keep each other, and the job, alive
        return False
    return True


def stop(timeout_s: float) -> None:
    """End the idle workers, and wait up to `timeout_s` for each. The next job starts another."""
    if not _may_end():
        return
    for _ in range(len(_IDLE)):
        if handle := _take_idle(os.getpid()):
            handle.inbox.put(None)
            if handle.thread is not None:
                handle.thread.join(timeout_s)


def _take_idle(pid: int) -> _Handle | None:
    try:
        while (handle := _IDLE.pop()).pid != pid:  # no thread survives a fork
            pass
    except IndexError:
        return None
    return handle


def _may_end() -> bool:
    # Under gevent, ending a thread that predates monkey-patching prints a traceback.
    return not (green.under_gevent() or sys.is_finalizing())


# A worker's thread. No variable may hold the handle or a finished job while the thread waits, so
# each step that needs them is a function that returns before the next wait.


def _serve(inbox: _Inbox, weak_handle: weakref.ref[_Handle]) -> None:
    _note_thread(weak_handle)
    while _run(_next_message(inbox, weak_handle)):
        pass


def _note_thread(weak_handle: weakref.ref[_Handle]) -> None:
    if handle := weak_handle():
        handle.thread = green.current()


def _next_message(inbox: _Inbox, weak_handle: weakref.ref[_Handle]) -> _Message:
    try:
        return inbox.get(timeout=IDLE_S)
    except queue.Empty:
        _leave_pool(weak_handle)
    return inbox.get()


def _run(message: _Message) -> bool:
    """Run an assignment. Return False if the worker must end instead."""
    if not isinstance(message, tuple):
        return False
    run, report, handle = message
    run()
    _IDLE.append(handle)
    # The traceback of a job's error keeps this frame, which must not keep the worker alive.
    del message, handle
    report()
    return True


def _leave_pool(weak_handle: weakref.ref[_Handle]) -> None:
    """Drop the handle from `_IDLE`, which frees it, unless a caller has just taken it."""
    if _may_end() and (handle := weak_handle()):
        with contextlib.suppress(ValueError):
            _IDLE.remove(handle)
