"""Which calls a fault selects, and what it does to them."""

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from difflib import get_close_matches
from typing import Any, Final

from google.protobuf.message import Message

from kvstore.api import errors
from kvstore.api.rpcs import rpcs_of
from kvstore.client import prefix_end
from kvstore.cluster.proxies.rpcs import reads

Range = tuple[bytes, bytes]
"""A key and a range_end, as in etcd's requests."""

RESET: Final = "reset"
HANG: Final = "hang"
UNKNOWN_OUTCOMES: Final = {
    "timeout": errors.TIMEOUT,
    "timeout-leader-fail": errors.TIMEOUT_DUE_TO_LEADER_FAIL,
    "timeout-connection-lost": errors.TIMEOUT_DUE_TO_CONNECTION_LOST,
    "stopped": errors.STOPPED,
    RESET: errors.Status(errors.Code.UNAVAILABLE, "the connection was reset"),
    HANG: errors.TIMEOUT,  # sent if the fault is healed before the client gives up
}
"""Errors after which etcd may have applied a write."""
ERRORS: Final = {
    **UNKNOWN_OUTCOMES,
    "no-leader": errors.NO_LEADER,
    "leader-changed": errors.LEADER_CHANGED,
    "too-many-requests": errors.REQUEST_TOO_MANY_REQUESTS,
    "no-space": errors.NO_SPACE,
    "request-too-large": errors.REQUEST_TOO_LARGE,
    "compacted": errors.COMPACTED,
    "future-revision": errors.FUTURE_REV,
    "lease-not-found": errors.LEASE_NOT_FOUND,
    "invalid-auth-token": errors.INVALID_AUTH_TOKEN,
    "auth-old-revision": errors.AUTH_OLD_REVISION,
    "permission-denied": errors.PERMISSION_DENIED,
    "corrupt": errors.CORRUPT,
}

_SERVICES: Final = (
    "KV",
    "Watch",
    "Lease",
    "Cluster",
    "Maintenance",
    "Auth",
    "v3lockpb.Lock",
    "v3electionpb.Election",
)
_RPCS: Final = {rpc.name: rpc for service in _SERVICES for rpc in rpcs_of(service)}
_SPELLINGS: Final = {name.lower(): name for name in _RPCS} | {
    "get": "Range",
    "read": reads.READ,
    "del": "DeleteRange",
    "delete": "DeleteRange",
    "keepalive": "LeaseKeepAlive",
}
REQUESTS: Final = frozenset(
    name
    for name, rpc in _RPCS.items()
    if not rpc.server_streaming or name in ("LeaseKeepAlive", reads.STREAMED)
)
"""The methods with one response per request. Keep-alives count: some programs send nothing else."""
WRITES: Final = frozenset(
    ("Put", "DeleteRange", "Txn", "LeaseGrant", "LeaseRevoke",
     "Lock", "Unlock", "Campaign", "Proclaim", "Resign")
)  # fmt: skip
METHODS: Final = frozenset(_SPELLINGS.values())
"""All that `methods` can return."""


def methods(text: str) -> frozenset[str]:
    """Return the methods in "Put", "put,txn" or "KV/Put". Raises ValueError."""
    if not isinstance(text, str):
        raise ValueError(f"method: expected text such as 'Put,Txn', not {text!r}")
    found = set()
    for word in text.replace(",", " ").split():
        spelling = word.rpartition("/")[2].lower().replace("-", "").replace("_", "")
        if spelling not in _SPELLINGS:
            close = [_SPELLINGS[name] for name in get_close_matches(spelling, _SPELLINGS)]
            hint = " or ".join(dict.fromkeys(close or ("Put", "Range", "Txn", "Watch")))
            raise ValueError(f"method: etcd has no method {word!r}; try {hint}")
        found.add(_SPELLINGS[spelling])
    return frozenset(found)


def key_ranges(request: Any) -> Iterator[Range]:
    """Yield all keys and ranges that a request names, at any depth."""
    if (name := request.DESCRIPTOR.name) in ("RangeRequest", "PutRequest") and request.key:
        yield request.key, request.range_end if name == "RangeRequest" else b""
        return  # fast path: these frequent requests have no other key
    for field, value in request.ListFields():
        if field.message_type is not None:
            for nested in [value] if isinstance(value, Message) else value:
                yield from key_ranges(nested)
        elif field.name == "key":
            yield value, getattr(request, "range_end", b"")
        elif field.name == "name" and isinstance(value, bytes):  # a lock or an election
            yield value + b"/", prefix_end(value + b"/")


def touches(ranges: Iterable[Range], prefix: bytes) -> bool:
    """Return whether any of the ranges can contain a key with a prefix. "" matches every call."""
    return not prefix or any(
        key.startswith(prefix) or (key < prefix and (end == b"\0" or end > prefix))
        for key, end in ranges
    )


def wrote(response: Any) -> bool:
    """Return whether a TxnResponse has the result of a put or a delete."""
    return any(
        wrote(op.response_txn) if op.HasField("response_txn") else not op.HasField("response_range")
        for op in response.responses
    )


class Rule:
    """One fault on calls. Except for its counters, it belongs to the proxy's event loop.

    Attributes:
        name: the fault's name in the catalogue.
        error: a key of `ERRORS`, or an HTTP status for kube-apiserver.
        mixed: errors to draw from for each call, instead of `error`.
        caller: if set, the only caller that the rule hits.
        hits: calls that it has selected.
        quota: if set, how many more calls of each caller it may select.
    """

    def __init__(
        self,
        name: str,
        methods: frozenset[str],
        prefix: bytes,
        count: int | None,
        rate: float,
        seed: int,
        *,
        error: str = "",
        mixed: Sequence[str] = (),
        delay_s: float = 0.0,
        caller: str = "",
    ) -> None:
        if count is not None and (not isinstance(count, int) or count < 1):
            raise ValueError(f"count: expected a whole number above 0, not {count!r}")
        if not 0 < rate <= 1:
            raise ValueError(f"rate: expected a share above 0 and at most 1, not {rate!r}")
        self.name = name
        self.error = error
        self.delay_s = delay_s
        self.caller = caller
        self._methods = methods
        self._prefix = prefix
        self._count = count
        self._rate = rate
        self.mixed = mixed
        self._random = random.Random(seed)
        self.hits = self._holding = 0
        self.quota: Counter[str] | None = None
        self.healed = asyncio.Event()

    @property
    def active(self) -> bool:
        """Whether the rule holds a response back, or may hit more calls."""
        return self.hits != self._count or self._holding > 0

    def selects(self, caller: str, names: Sequence[str], ranges: Collection[Range]) -> bool:
        """Return whether the rule hits a call, and count the hit. `names[0]` is the method."""
        if self.caller not in ("", caller) or (self.quota is not None and not self.quota[caller]):
            return False
        matches = not self._methods.isdisjoint(names) and touches(ranges, self._prefix)
        hit = matches and self.hits != self._count and self._random.random() < self._rate
        if hit:
            self.hits += 1
            if self.quota is not None:
                self.quota[caller] -= 1
        return hit

    def next_error(self, *, unless: str = "") -> str:
        """Return the error for a selected call. `unless` is never drawn from `mixed`."""
        choices = [error for error in self.mixed if error != unless]
        return self._random.choice(choices) if choices else self.error

    async def hold(self, seconds: float | None) -> None:
        """Wait until the time is over or the fault is healed."""
        self._holding += 1
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self.healed.wait()
        finally:
            self._holding -= 1
