"""Follows what a program does, so that faults can be aimed at it.

A *claim* is a key that a caller has written under a lease: a lock, a seat in an election, a job
that it has taken. A `Breakpoint` stops one write in the proxy, before any member has seen it.
Everything here belongs to the proxy's event loop; other threads may only read.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from kvstore.testing.calls import summaries
from kvstore.testing.calls.record import Record
from kvstore.testing.report.program_run import Change

RELATED_S: Final = 2.0
"""Two writes of a caller that are further apart are not taken for parts of one piece of work."""
MAX_REMEMBERED: Final = 10_000
"""Leases, and kinds of writes."""
_VARIABLE: Final = re.compile(rb"[0-9a-fA-F-]*[0-9][0-9a-fA-F-]*")
"""The numbers and ids in a key."""

Shape = tuple[str, frozenset[bytes]]
"""A write's method and keys without their numbers. It stands for a place in the program."""


@dataclass(slots=True, eq=False)
class Claim:
    """A leased key. `ended` is on the monotonic clock, and 0 while the key exists."""

    caller: str
    key: bytes
    lease: int
    ttl_s: int
    revision: int
    ended: float = 0.0


@dataclass(frozen=True, slots=True)
class Write:
    """A request that is about to write.

    Attributes:
        claim: the caller's newest one, if the request writes other keys than claims.
        previous: the caller's last write, if that has just succeeded.
    """

    caller: str
    shape: Shape
    claim: Claim | None
    previous: Shape | None


class Breakpoint:
    """Holds back the first write that it selects, until `release`."""

    def __init__(
        self, name: str, place: Callable[[Write], object], on_hit: Callable[[Write], bool]
    ) -> None:
        """Args:
        name: of the fault, for the call's record.
        place: returns what distinguishes a write from others, or None if it does not qualify.
        on_hit: acts on the caller. If it returns False, the write passes.
        """
        self.name, self.place, self.on_hit = name, place, on_hit
        self.hit: Write | None = None
        self.passed: set[object] = set()
        self._released = asyncio.Event()
        self._forward = False

    def release(self, *, forward: bool) -> None:
        """Send the write on, or drop it."""
        self._forward = forward
        self._released.set()

    async def hold(self) -> bool:
        """Wait for `release`, and return whether the write is to be sent on."""
        await self._released.wait()
        return self._forward


class Activity:
    """The callers' methods, claims and writes so far.

    Attributes:
        methods: all that were called.
        member: the name of the member that got the last call.
        ttl_s: that of the last lease with a key, or 0.
        works_under_claims: whether a caller has written other keys while it had a claim.
        chains: whether a caller has made two writes in a row.
    """

    def __init__(self, *, summarize: bool) -> None:
        """Args: summarize: fill in `Record.asked` and `Record.got`."""
        self.methods: set[str] = set()
        self.member, self.ttl_s, self.chains = "", 0, False
        self.works_under_claims = False
        self.claims: dict[bytes, Claim] = {}
        self.breakpoints: list[Breakpoint] = []
        self._summarize = summarize
        self._ttls: dict[int, int] = {}
        self._last_write: dict[str, tuple[Shape, float]] = {}
        self._last_work: dict[str, float] = {}
        """When each caller last wrote something other than a claim."""
        self._tried: set[tuple[str, object]] = set()

    def on_request(self, record: Record, request: Any, *, may_stop: bool) -> Breakpoint | None:
        """Note a request, and return the breakpoint that stops it, if any."""
        self.methods.add(record.method)
        self.member = record.member
        if self._summarize and not record.asked:
            record.asked = summaries.asked(request)
        if record.method == "LeaseRevoke":
            record.lease = request.ID
        if not (may_stop and self.breakpoints) or not (keys := dict(_written(request, None))):
            return None
        claim = self.newest_claim(record.caller) if self._is_work(keys) else None
        shape, at = self._last_write.get(record.caller, (None, 0.0))
        previous = shape if time.monotonic() < at + RELATED_S else None
        write = Write(record.caller, _shape(record.method, keys), claim, previous)
        for point in self.breakpoints:
            if point.hit is None and self._stops(point, write):
                point.hit, record.fault = write, point.name
                return point
        return None

    def _stops(self, point: Breakpoint, write: Write) -> bool:
        """Prefer places that were not tried: one that was is taken only when it comes again."""
        if (place := point.place(write)) is None:
            return False
        key = (point.name, place)
        if key in self._tried and (write.caller, key) not in point.passed:
            point.passed.add((write.caller, key))
            return False
        if not point.on_hit(write):
            return False
        if key in self._tried or len(self._tried) > MAX_REMEMBERED:  # begin the next round
            self._tried = {each for each in self._tried if each[0] != point.name}
        self._tried.add(key)
        return True

    def on_response(self, record: Record, request: Any, response: Any) -> None:
        """Note the member's answer to a unary call, even if a fault keeps it from the client."""
        if self._summarize:
            record.got = summaries.got(response)
        if record.method == "LeaseGrant":
            record.lease, self._ttls[response.ID] = response.ID, response.TTL
            if len(self._ttls) > MAX_REMEMBERED:
                del self._ttls[next(iter(self._ttls))]
        elif record.method in ("Lock", "Campaign"):
            key = response.key if record.method == "Lock" else response.leader.key
            self._claim(record.caller, key, request.lease, response.header.revision)
        elif summaries.changed(response):
            record.revision = response.header.revision
            self._on_write(record, dict(_written(request, response)))

    def _on_write(self, record: Record, keys: dict[bytes, int]) -> None:
        now, caller = time.monotonic(), record.caller
        if self._is_work(keys):
            self._last_work[caller] = now
            self.works_under_claims = self.works_under_claims or bool(self.newest_claim(caller))
        for key, lease in keys.items():
            if lease:
                self._claim(caller, key, lease, record.revision)
        if keys:
            self.chains |= now < self._last_write.get(caller, (None, -RELATED_S))[1] + RELATED_S
            self._last_write[caller] = (_shape(record.method, keys), now)

    def _claim(self, caller: str, key: bytes, lease: int, revision: int) -> None:
        old = self.claims.get(key)
        if old is not None and old.lease == lease:
            return
        if old is not None:
            self.claims.pop(key).ended = time.monotonic()
        self.ttl_s = self._ttls.get(lease, self.ttl_s)
        self.claims[key] = Claim(caller, key, lease, self.ttl_s, revision)

    def _is_work(self, keys: dict[bytes, int]) -> bool:
        return any(not lease and key not in self.claims for key, lease in keys.items())

    def on_change(self, change: Change) -> None:
        """Note an event of the store, which tells when a claim ends."""
        claim = self.claims.get(change.key)
        if claim and change.lease != claim.lease and change.revision > claim.revision:
            self.claims.pop(change.key).ended = time.monotonic()

    def forget(self, caller: str) -> None:
        """Note that a caller's process has ended. Its next life knows nothing of its claims."""
        self._last_write.pop(caller, None)
        self.claims = {key: claim for key, claim in self.claims.items() if claim.caller != caller}

    def newest_claim(self, caller: str) -> Claim | None:
        """Return the claim that a caller has made last, of those that it still has."""
        claims = reversed(list(self.claims.values()))
        return next((claim for claim in claims if claim.caller == caller), None)

    def exclusive_first(self) -> list[Claim]:
        """Return the claims, first those in folders with the fewest callers, then the oldest.

        So a leader's key comes before the keys with which all copies register.
        """
        claims, callers = list(self.claims.copy().values()), defaultdict[bytes, set[str]](set)
        for claim in claims:
            callers[claim.key.rpartition(b"/")[0]].add(claim.caller)
        return sorted(claims, key=lambda claim: len(callers[claim.key.rpartition(b"/")[0]]))

    def taken_over(self, claim: Claim) -> bool:
        """Return whether a claim has ended, and another caller has done some work since."""
        others = (at for caller, at in self._last_work.copy().items() if caller != claim.caller)
        return bool(claim.ended) and any(at > claim.ended for at in others)

    def can_feel(self, need: str) -> bool:
        """Return whether the program has shown what a fault needs, such as "a watch"."""
        match need:
            case "a write":
                return bool(self._last_write) or "LeaseGrant" in self.methods
            case "a watch":
                return "Watch" in self.methods
            case "a lease":
                return "LeaseGrant" in self.methods
            case "a leased key":
                return self.ttl_s > 0
            case "a login":
                return "Authenticate" in self.methods
        return True


def _written(request: Any, response: Any) -> Iterator[tuple[bytes, int]]:
    """Yield each key that a request writes, with its lease. Without a response, of all branches."""
    match request.DESCRIPTOR.name:
        case "PutRequest":
            yield request.key, request.lease
        case "DeleteRangeRequest":
            yield request.key, 0
        case "TxnRequest":
            taken = (request.success, request.failure)
            if response is not None:
                taken = (request.success, ()) if response.succeeded else ((), request.failure)
            for operation in (*taken[0], *taken[1]):
                if kind := operation.WhichOneof("request"):
                    yield from _written(getattr(operation, kind), None)


def _shape(method: str, keys: dict[bytes, int]) -> Shape:
    return method, frozenset(_VARIABLE.sub(b"", key) for key in keys)
