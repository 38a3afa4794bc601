"""A progress line for terminals, which is redrawn in place and erased at the end.

It uses only carriage returns and spaces, so it works on any terminal.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, TextIO

from kvstore.server.snapshot.progress import Progress, unreported

REDRAW_S: Final = 0.1
"""Minimum time between two redraws of the same step."""
_BAR_COLUMNS: Final = 20
_DEFAULT_COLUMNS: Final = 80
_UNITS: Final = ("B", "kB", "MB", "GB", "TB", "PB", "EB")


@contextmanager
def progress_on(stream: TextIO | None, unit: str = "") -> Iterator[Progress]:
    """Yield a function that shows progress, in `unit` or else bytes, if `stream` is a terminal."""
    if stream is None or not stream.isatty():
        yield unreported
        return
    meter = _Meter(stream.fileno(), unit)
    try:
        yield meter.report
    finally:
        meter.erase()


class _Meter:
    def __init__(self, descriptor: int, unit: str) -> None:
        self._descriptor = descriptor
        self._unit = unit
        self._step = ""
        self._started_at = self._drawn_at = 0.0
        self._columns_used = 0

    def report(self, step: str, done: int, total: int) -> None:
        now = time.monotonic()
        if step != self._step:
            self._step = step
            self._started_at = now
        elif now - self._drawn_at < REDRAW_S and done != total:
            return
        self._drawn_at = now
        self._draw(describe(step, done, total, now - self._started_at, self._unit))

    def erase(self) -> None:
        if self._columns_used:
            self._draw("", end="\r")

    def _draw(self, line: str, end: str = "") -> None:
        with suppress(OSError):  # a closed terminal must not end a backup
            # Truncate to the terminal's width, since a wrapped line cannot be overwritten.
            width = (os.get_terminal_size(self._descriptor).columns or _DEFAULT_COLUMNS) - 1
            # Record the width first, so that `erase` covers the line even after Ctrl-C.
            self._columns_used = max(self._columns_used, len(line))
            os.write(self._descriptor, f"\r{line.ljust(self._columns_used)[:width]}{end}".encode())


def describe(step: str, done: int, total: int, elapsed_s: float, unit: str = "") -> str:
    """Return the line for a step that has handled `done` of `total` (0: unknown)."""

    def amount(number: int) -> str:
        return f"{number:,} {unit}" if unit else human_bytes(number)

    if not total:
        return f"{step} {amount(done)}" if done else step
    bar = ("#" * (_BAR_COLUMNS * done // total)).ljust(_BAR_COLUMNS, "-")
    line = f"{step} {100 * done // total:3}% [{bar}] {amount(done)} of {amount(total)}"
    if elapsed_s >= 1 and 0 < done < total:
        line += f", {math.ceil(elapsed_s * (total - done) / done)} s left"
    return line


def human_bytes(size: int) -> str:
    """Return a size as etcd's tools print it: units of 1000, one decimal below 10."""
    if size < 10:
        return f"{size} B"
    unit = int(math.log10(size)) // 3
    value = math.floor(size / 1000**unit * 10 + 0.5) / 10
    return f"{value:.1f} {_UNITS[unit]}" if value < 10 else f"{value:.0f} {_UNITS[unit]}"
