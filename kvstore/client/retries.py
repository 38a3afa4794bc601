"""How long a call keeps trying, and which error it reports in the end."""

from __future__ import annotations

from collections.abc import Sequence
from time import monotonic
from typing import Final

import grpc

from kvstore.client.dialer import PAUSE_S
from kvstore.client.errors import Unavailable, Unreachable, port_hint, tls_hint

MAX_PAUSE_S: Final = 0.5
MIN_ATTEMPT_S: Final = 0.5
"""Minimum timeout of an attempt. With less, a write could needlessly have an unknown outcome."""
MAX_ATTEMPT_S: Final = 1e8
"""Stands for no limit, because grpcio treats an infinite timeout as already expired."""


class Retries:
    """The time budget of one call, and the error to report if it runs out."""

    def __init__(
        self, started: float, timeout_s: float, dial_timeout_s: float, targets: Sequence[str]
    ) -> None:
        self._timeout_s, self._dial_timeout_s = timeout_s, dial_timeout_s
        self._started, self._targets = started, targets
        self._deadline = self._started + timeout_s
        self._server_error: grpc.RpcError | None = None
        self.failures = 0

    def time_left(self) -> float:
        left = max(self._deadline - monotonic(), MIN_ATTEMPT_S)
        return min(left, self._timeout_s, MAX_ATTEMPT_S)

    def failed(
        self, error: grpc.RpcError, refund_s: float, *, reached: bool, secure: bool
    ) -> float:
        """Return how long to pause before the next attempt, or raise Unavailable.

        Args:
            refund_s: time spent on finding that a member is silent. Each member is refunded once.
            reached: there is a server at the endpoint, so it is worth waiting for.
            secure: the endpoint uses TLS.
        """
        now = monotonic()
        self.failures += 1
        if self.failures < len(self._targets):
            self._deadline += refund_s
        if reached:
            self._server_error = error
        tried_all = self.failures % len(self._targets) == 0
        if self._server_error is None:
            expired = tried_all and now >= self._started + self._dial_timeout_s
        else:
            expired = now >= self._deadline
        if expired:
            kind, cause = (
                (Unavailable, self._server_error) if self._server_error else (Unreachable, error)
            )
            hint = f"endpoints: {', '.join(self._targets)}{tls_hint(cause, secure)}"
            hint += f"; {advice}" if (advice := port_hint(cause)) else ""
            raise kind(str(cause.details()), cause.code(), hint) from cause
        return min(PAUSE_S + (now - self._started) / 20, MAX_PAUSE_S) if tried_all else 0
