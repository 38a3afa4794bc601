"""Tells the user how far a search has come: while it runs, and when it is interrupted."""

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Final

from kvstore.system.clock import monotonic
from kvstore.testing.simulation.event_loop import current
from kvstore.testing.simulation.settings import Settings

__tracebackhide__ = True

QUIET_S: Final = 2.0
"""How long a search runs before a terminal shows its progress."""
REDRAW_S: Final = 0.2
LOG_EVERY_S: Final = 30.0
"""The time between two lines of progress where they cannot be overwritten, as in a CI log."""


class Progress:
    """The progress of one search."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._began = monotonic()
        self._due = self._began + (QUIET_S if settings.status else LOG_EVERY_S)
        self._has_status = False

    def show(self, text: str) -> None:
        """Show `text` with the time so far, unless the last text is too recent."""
        if (now := monotonic()) < self._due:
            return
        text = f"{text}, {now - self._began:.0f} s"
        if status := self._settings.status:
            self._due = now + REDRAW_S
            self._has_status = True
            status(text)
        else:
            self._due = now + LOG_EVERY_S
            self._settings.log(text)

    @contextlib.contextmanager
    def reporting(self, so_far: Callable[[], str]) -> Iterator[None]:
        """Log `so_far()` if Ctrl-C or SIGTERM ends the block."""

        def interrupted() -> None:
            self._clear()
            self._settings.log(f"interrupted. {so_far()}")

        try:
            with _before_termination(interrupted):
                yield
        except KeyboardInterrupt:
            interrupted()
            raise
        finally:
            self._clear()

    def _clear(self) -> None:
        if self._has_status and self._settings.status:
            self._has_status = False
            self._settings.status("")


@contextlib.contextmanager
def _before_termination(last_words: Callable[[], None]) -> Iterator[None]:
    """Call `last_words` before SIGTERM ends the process, unless the user handles that signal."""
    is_main = threading.current_thread() is threading.main_thread()
    if not is_main or signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL:
        yield
        return
    pid = os.getpid()

    # This does not raise an exception, because the simulated program could catch it.
    def terminate(*_: object) -> None:
        if (loop := current()) is not None:
            loop.world.switch_to(None)  # leave the sandbox, which refuses signals
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        try:
            if os.getpid() == pid:  # forked workers inherit the handler
                last_words()
        finally:
            signal.raise_signal(signal.SIGTERM)
            os._exit(128 + signal.SIGTERM)  # the first process of a container survives the signal

    signal.signal(signal.SIGTERM, terminate)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
