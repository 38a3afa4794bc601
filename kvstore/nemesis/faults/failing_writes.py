"""Fails each distinct write of a controller as it comes, one at a time.

A bug in the handling of one error shows only if that write fails and the following ones succeed.
"""

from typing import Final

from kvstore.cluster.kubernetes.proxy.writes import Attempt, WriteRule
from kvstore.system.clock import monotonic
from kvstore.text.key_shapes import key_shape

NAME: Final = "fail-write"
FAILING_SHARE: Final = 0.5
"""How long a write fails, as a share of a fault's usual time. A queued reconcile must fail too."""
MAX_NAMES: Final = 4
"""How many object names to fail per verb and resource, so that other writes get their turn."""


class FailingWrites(WriteRule):
    """Treats writes as equal if their objects' names differ only in numbers or a random suffix."""

    def __init__(self, usual_s: float) -> None:
        self.hits = 0
        self.failing_until = monotonic()
        self._linger_s = FAILING_SHARE * usual_s
        self._failed_writes: list[tuple[str, bytes]] = []

    @property
    def kinds(self) -> list[str]:
        """The verbs and resources that it has hit, such as "create secrets"."""
        return list(dict.fromkeys(kind for kind, _ in self._failed_writes))

    def refuses(self, attempt: Attempt) -> str:
        request = attempt.request
        now = monotonic()
        kind = f"{request.verb} {request.full_resource}/{request.subresource}".rstrip("/")
        write = kind, key_shape(request.shape(attempt.name))
        is_due = (
            write not in self._failed_writes
            and sum(k == kind for k, _ in self._failed_writes) < MAX_NAMES
        )
        if is_due and now >= self.failing_until:
            self._failed_writes.append(write)
            self.failing_until = now + self._linger_s
        if now < self.failing_until and write == self._failed_writes[-1]:
            self.hits += 1
            return NAME
        return ""
