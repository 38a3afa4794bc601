"""Recognises a request with which a caller gives up a lock or another leased key of its own."""

from collections.abc import Iterator
from typing import Any, Final

MAX_REMEMBERED: Final = 20_000
"""Limit on remembered keys and leases. The least recently written are evicted."""


class Releases:
    """The keys that callers have asked to write under a lease, and those leases."""

    def __init__(self) -> None:
        self._owned: dict[tuple[str, bytes | int], None] = {}

    def is_release(self, caller: str, method: str, request: Any) -> bool:
        """Track a request, and return whether it releases one of the caller's leased keys."""
        if method in ("Put", "Txn", "DeleteRange"):
            deletes = [self._on_write(caller, write) for write in _writes(request)]
            return any(deletes)
        if method in ("Lock", "Campaign"):
            self._remember(caller, request.lease)
        if method == "LeaseRevoke":
            return (caller, request.ID) in self._owned
        return method in ("Unlock", "Resign")

    def _on_write(self, caller: str, write: Any) -> bool:
        if write.DESCRIPTOR.name == "DeleteRangeRequest":
            return (caller, write.key) in self._owned
        if write.lease:
            self._remember(caller, write.key)
            self._remember(caller, write.lease)
        elif not write.ignore_lease:
            self._owned.pop((caller, write.key), None)
        return False

    def _remember(self, caller: str, key_or_lease: bytes | int) -> None:
        self._owned.pop((caller, key_or_lease), None)
        self._owned[caller, key_or_lease] = None
        if len(self._owned) > MAX_REMEMBERED:
            self._owned = dict.fromkeys(list(self._owned)[MAX_REMEMBERED // 2 :])


def _writes(request: Any) -> Iterator[Any]:
    """Yield the puts and deletes of a request, in all its branches."""
    if request.DESCRIPTOR.name == "TxnRequest":
        for operation in (*request.success, *request.failure):
            if (kind := operation.WhichOneof("request")) and kind != "request_range":
                yield from _writes(getattr(operation, kind))
    else:
        yield request
