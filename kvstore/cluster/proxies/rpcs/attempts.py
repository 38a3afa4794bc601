"""The interface for faults that choose a call by its whole request, and not only by its keys."""

import math
from dataclasses import dataclass
from typing import Any, Protocol

from kvstore.api.errors import EtcdError
from kvstore.cluster.proxies.rpcs.rules import Rule
from kvstore.server.client_port.calls import parse_timeout


@dataclass(frozen=True, slots=True, eq=False)
class Attempt:
    """One request of a call.

    Attributes:
        is_stream: the call has no single response, so `Chooser.loses` is never asked.
        timeout: the header grpc-timeout, or b"".
    """

    caller: str
    method: str
    request: Any
    is_stream: bool
    timeout: bytes

    @property
    def timeout_s(self) -> float:
        """How long the caller will wait."""
        try:
            return parse_timeout(self.timeout)
        except EtcdError:
            return math.inf


class Chooser(Protocol):
    """Decides which calls fail. The proxy calls these methods in its event loop."""

    def refuses(self, attempt: Attempt, *, is_taken: bool) -> Rule | None:
        """Return a rule whose error ends the call. With `is_taken`, another fault has ended it."""

    def loses(self, attempt: Attempt, *, wrote: bool) -> Rule | None:
        """Return a rule whose error replaces a successful response."""
