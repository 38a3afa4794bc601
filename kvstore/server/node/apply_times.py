"""Measures how long entries take to apply, for the metrics and for slow-apply warnings.

Times are only measured here. Replicated state must not depend on them (RFT-11).
"""

import contextlib
import logging
from collections.abc import Callable
from typing import Any

from google.protobuf.message import DecodeError

from kvstore.api.describe import describe
from kvstore.api.errors import COMPACTED, EtcdError, Status
from kvstore.server.histogram import FAST_S, Histogram
from kvstore.server.node.as_user import decode_as
from kvstore.server.node.log_lines import LogRateLimit
from kvstore.server.node.request import HEADER_SIZE, KINDS, Kind

log = logging.getLogger("apply")


class Stopwatch:
    """Divides the time of a batch among its entries."""

    __slots__ = ("_began", "_clock")

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._began = 0.0

    def start(self) -> None:
        self._began = self._clock()

    def lap(self) -> float:
        """Return the seconds since the previous call, or since `start`."""
        now = self._clock()
        took, self._began = now - self._began, now
        return took


class ApplyTimes:
    """Apply durations in seconds, by kind of request.

    Attributes:
        warning_s: slower applies are logged (``--warning-apply-duration``).
        slow_count: number of slower applies.
        log_limit: limits their log lines.
        ok, failed: durations by kind. As in etcd, the response "compacted" counts as success.
    """

    __slots__ = ("failed", "log_limit", "ok", "slow_count", "warning_s")

    def __init__(self, warning_s: float, clock: Callable[[], float]) -> None:
        self.warning_s = warning_s
        self.log_limit = LogRateLimit(clock)
        self.slow_count = 0
        self.ok: dict[int, Histogram] = {kind: Histogram(FAST_S) for kind in Kind}
        self.failed: dict[int, Histogram] = {kind: Histogram(FAST_S) for kind in Kind}

    def slow(self, data: bytes, took: float, error: Status | None = None) -> None:
        """Count and log an entry that took longer than ``warning_s``."""
        self.slow_count += 1
        if not self.log_limit.due():
            return
        if data[0] == Kind.AS_USER:
            with contextlib.suppress(EtcdError):
                _, data = decode_as(data)
        message = KINDS[data[0]].message
        request = KINDS[data[0]].name
        if message is not None:
            with contextlib.suppress(DecodeError):  # an unreadable entry may be slow, too
                request += f":<{describe(message.FromString(data[HEADER_SIZE:]))} >"
        self.warn(took, "", request, "" if error is None else error.message)

    def observe(self, kind: int, data: bytes, count: int, took: float) -> None:
        """Record `count` requests that took `took` seconds in total. `data` is the last entry."""
        took /= count
        if took > self.warning_s:
            self.slow(data, took)
        self.ok[kind].observe_many(took, count)

    def refused(self, data: bytes, took: float, error: Status) -> None:
        """Count an entry that was answered with an error."""
        if took > self.warning_s:
            self.slow(data, took, error)
        histograms = self.ok if error == COMPACTED else self.failed
        histograms[data[0]].observe(took)

    def warn(self, took: float, prefix: str, request: str, error: str) -> None:
        """Log a slow request in etcd's words. Reads have their own prefix."""
        fields: dict[str, Any] = {
            "took": f"{took * 1000:.3f}ms",
            "expected-duration": f"{self.warning_s * 1000:g}ms",
            "prefix": prefix,
            "request": request,
            **self.log_limit.left_out(),
        }
        if error:
            fields["error"] = error
        log.warning("apply request took too long", extra=fields)
