"""A monotonic clock that also counts the machine's sleep, which `time.monotonic` does not."""

from __future__ import annotations

import time
from typing import Final

# CLOCK_MONOTONIC counts sleep on macOS, but not on Linux.
_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))


def uptime() -> float:
    """Return seconds since an arbitrary moment."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)
