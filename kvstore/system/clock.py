"""The machine's own clocks, in a program that may have frozen or moved those of `time`.

Members and gRPC's core run on real time, so the client and the testing tools must too. They read
no clock except through this module. Only `simulate` replaces these clocks.
"""

from __future__ import annotations

import contextlib
import importlib.util
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from types import ModuleType
from typing import Final


def _own_instance(module: ModuleType) -> ModuleType:
    """Load a module again, without adding it to `sys.modules`."""
    spec = module.__spec__
    assert spec is not None and spec.loader is not None
    instance = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(instance)
    return instance


OWN_TIME: Final = _own_instance(time)
"""A second instance of `time`. freezegun replaces each reference to a function of the first one,
perhaps before this module is imported. It does not know these function objects."""

# CLOCK_MONOTONIC counts sleep on macOS, but not on Linux.
_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))

monotonic: Final[Callable[[], float]] = OWN_TIME.monotonic
monotonic_ns: Final[Callable[[], int]] = OWN_TIME.monotonic_ns


def uptime() -> float:
    """Return seconds since an arbitrary moment. Unlike `monotonic`, count the machine's sleep."""
    return monotonic() if _CLOCK is None else OWN_TIME.clock_gettime(_CLOCK)


def unix_time() -> float:
    """Return the seconds since 1970."""
    # Ask time-machine before and after, since another thread may start or stop it in between.
    seconds: float = _behind_time_machine() or OWN_TIME.time()
    return _behind_time_machine() or seconds


def utc_now() -> datetime:
    return datetime.fromtimestamp(unix_time(), UTC)


def _behind_time_machine() -> float | None:
    """Return the real time while time-machine is active, which changes all instances of `time`."""
    escape_hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
    if escape_hatch is not None:
        with contextlib.suppress(ValueError):  # it is not active
            return float(escape_hatch.time.time())
    return None
