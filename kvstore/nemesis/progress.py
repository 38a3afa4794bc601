"""Show that a run is alive: its phase, the time left and the current fault.

A thread does the updates, so they continue while the caller computes or waits.
"""

import contextlib
import io
import math
import os
import threading
import time
from collections.abc import Callable
from typing import Final, Self, TextIO

from kvstore.text.words import printable

TICK_S: Final = 0.25
_ERASE: Final = "\r\x1b[K"


class Progress:
    """One self-updating line on a terminal; plain lines elsewhere. Any thread may call it.

    Use it as a context manager, and print through `say` while it is open.

    Args:
        quiet_s: without a terminal, the longest time between two lines.
    """

    def __init__(self, stream: TextIO, *, quiet_s: float = 5.0) -> None:
        self._stream = stream
        self._terminal = stream.isatty() and os.environ.get("TERM") != "dumb"
        self._quiet_s = quiet_s
        self._phase = self._fault = self._drawn = ""
        self._seconds: float | None = None
        self._began = self._written = time.monotonic()
        self._lock = threading.RLock()
        self._closed = threading.Event()
        self._ticker = threading.Thread(target=self._tick, name="progress", daemon=True)

    def __enter__(self) -> Self:
        self._ticker.start()
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._closed.set()
            self._draw()
        self._ticker.join()

    def phase(self, name: str, seconds: float | None = None) -> None:
        """Begin a phase. Its time counts down from `seconds`, or up if its length is unknown."""
        with self._lock:
            self._phase = name
            self._seconds = seconds
            self._began = time.monotonic()
            if self._terminal:
                self._draw()
            else:
                self.say(self._status())

    def extend(self, seconds: float) -> None:
        """Give the phase more time, if its length is known."""
        with self._lock:
            self._seconds = self._seconds and self._seconds + seconds

    def fault(self, text: str) -> None:
        """Name the current fault in the status; "" if there is none."""
        with self._lock:
            self._fault = text
            self._draw()

    def say(self, line: str) -> None:
        """Print a permanent line above the status line."""
        with self._lock:
            self._write(f"{_ERASE if self._drawn else ''}{printable(line)}\n")
            self._drawn = ""
            self._draw()

    def _status(self) -> str:
        elapsed_s = time.monotonic() - self._began
        if self._seconds is None:
            clock = f"{elapsed_s:.0f} s so far" if elapsed_s >= 1 else ""
        elif elapsed_s < self._seconds:
            clock = f"{math.ceil(self._seconds - elapsed_s)} s left"
        else:
            clock = f"{math.ceil(elapsed_s - self._seconds)} s over"
        return " ".join(" | ".join(filter(None, (self._phase, clock, self._fault))).split())

    def _tick(self) -> None:
        while not self._closed.wait(min(TICK_S, self._quiet_s)):
            with self._lock:
                if self._terminal:
                    self._draw()
                elif self._phase and time.monotonic() - self._written >= self._quiet_s:
                    self.say(self._status())

    def _draw(self) -> None:
        if not self._terminal:
            return
        line = printable(self._status()) if self._phase and not self._closed.is_set() else ""
        # A line that wraps cannot be erased. In ASCII, each character takes one column.
        line = line.encode("ascii", "replace").decode()[: self._columns() - 1]
        if line != self._drawn:
            self._write(_ERASE + line)
            self._drawn = line

    def _columns(self) -> int:
        try:
            return os.get_terminal_size(self._stream.fileno()).columns or 80
        except OSError:
            return 80

    def _write(self, text: str) -> None:
        self._written = time.monotonic()
        with contextlib.suppress(OSError):  # a closed pipe or terminal must not abort the run
            self._stream.write(text)
            self._stream.flush()


class LinesOnly(Progress):
    """Passes the lines of `say` to a function, and shows no status."""

    def __init__(self, say: Callable[[str], None]) -> None:
        super().__init__(io.StringIO())
        self._say = say

    def phase(self, name: str, seconds: float | None = None) -> None:
        pass

    def say(self, line: str) -> None:
        self._say(line)
