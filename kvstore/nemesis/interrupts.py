"""Lets SIGINT, SIGTERM and SIGHUP end a run's waits, but not its cleanup or its report.

While `handling` lasts, a signal is only noted, unless the main thread is inside `raising` or
`cancelling`. Further signals change nothing, because `timeout`, `make` and CI systems send several.
Without `handling`, Ctrl-C raises KeyboardInterrupt as usual.
"""

import asyncio
import contextlib
import signal
import threading
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from kvstore.system.stop_signals import on_signals, stop_signals


class Interrupted(KeyboardInterrupt):
    """A signal has ended a wait."""


@dataclass(slots=True)
class _State:
    received: signal.Signals | None = None
    reactions: list[Callable[[], object]] = field(default_factory=list)
    postponed: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)


_STATE: Final = _State()


def received() -> signal.Signals | None:
    """Return the signal that has interrupted the run, if one has."""
    return _STATE.received


@contextlib.contextmanager
def handling() -> Iterator[None]:
    def note(number: int) -> None:
        if _STATE.received is None:
            _STATE.received = signal.Signals(number)
            for react in _STATE.reactions[-1:]:
                react()

    # A script's background jobs ignore SIGINT, so that Ctrl-C ends only the script.
    is_ignored = signal.getsignal(signal.SIGINT) is signal.SIG_IGN
    try:
        with on_signals(note, set(stop_signals()) - ({signal.SIGINT} if is_ignored else set())):
            yield
    finally:
        _STATE.received = None


@contextlib.contextmanager
def postponable() -> Iterator[contextlib.ExitStack]:
    """Yield a stack that closes with the block, or after a signal only in `clean_up`.

    A cluster must wait for the thread of its last fault, and CI may not wait that long.
    """
    with contextlib.ExitStack() as stack:
        yield stack
        if received():
            _STATE.postponed.enter_context(stack.pop_all())


def clean_up() -> None:
    """Close the postponed stacks. Call it once the results are written."""
    _STATE.postponed.close()


@contextlib.contextmanager
def raising() -> Iterator[None]:
    """Raise Interrupted in the block at a signal, or at once after an earlier one."""

    def interrupt() -> None:
        raise Interrupted

    with _reacting(interrupt):
        yield


async def cancelling[T](work: Coroutine[Any, Any, T]) -> T:
    """Await `work`, and cancel it at a signal. Raises Interrupted, which the same task must catch.

    That is because asyncio stops its loop if a task ends with a KeyboardInterrupt.
    """
    task = asyncio.create_task(work)
    loop = asyncio.get_running_loop()
    try:
        with _reacting(lambda: loop.call_soon_threadsafe(task.cancel)):
            return await task
    except asyncio.CancelledError:
        if received():
            raise Interrupted from None
        raise


@contextlib.contextmanager
def _reacting(react: Callable[[], object]) -> Iterator[None]:
    if threading.current_thread() is not threading.main_thread():  # only it runs signal handlers
        yield
        return
    _STATE.reactions.append(react)
    try:
        if received():
            react()
        yield
    finally:
        _STATE.reactions.remove(react)
