"""Tracks a program's calls, so that faults can be timed by them.

A *leased key* is a key that a caller has written under a lease: a lock, a candidacy, a claimed job,
or a Lease of Kubernetes. A `Breakpoint` stops one write in the proxy, before any server has seen
it. Everything here belongs to the proxy's event loop; other threads may only read.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.key_history import lock_of
from kvstore.cluster.recording.run import Change
from kvstore.system.clock import monotonic
from kvstore.text.key_shapes import key_shape

RELATED_S: Final = 2.0
"""The longest gap between two writes of a caller that still count as consecutive."""
MAX_REMEMBERED: Final = 10_000
"""Limit on the remembered lease TTLs, and on the remembered breakpoint locations."""
IN_FLIGHT_S: Final = 0.02
"""How long after a process is killed its requests may still arrive."""
MAX_START_S: Final = 15.0
"""Cap on the time for which a restarted process is spared from the next kill."""

Shape = tuple[str, frozenset[bytes]]
"""A write's method and its keys with numbers removed. It approximates a location in the code."""


class Need(StrEnum):
    """What a program must have or do before a fault can hit it."""

    NOTHING = ""
    COPY = "a running copy"
    CALL = "a call"
    WRITE = "a write"
    WATCH = "a watch"
    EVENT = "a change of a watched key"
    LEASE = "a lease"
    LEASED_KEY = "a leased key"
    RELEASE = "the release of a leased key"
    LOGIN = "a login"


_NEEDS_BY_METHOD: Final = {
    "Watch": (Need.WATCH,),
    "watch": (Need.WATCH,),
    "LeaseGrant": (Need.LEASE, Need.WRITE),
    "Authenticate": (Need.LOGIN,),
}


@dataclass(slots=True, eq=False)
class LeasedKey:
    """A leased key. Its times are on the monotonic clock.

    Attributes:
        ended: 0 while the key exists.
        renewed: when a Lease of Kubernetes was last written.
    """

    caller: str
    key: bytes
    lease: int
    ttl_s: int
    revision: int
    ended: float = 0.0
    renewed: float = 0.0


@dataclass(frozen=True, slots=True)
class Write:
    """A request that is about to write.

    Attributes:
        leased: the caller's newest leased key, if the request writes a key without a lease.
        previous: the caller's last write, if that has just succeeded.
        targets: the names by which a fault selects a request to kube-apiserver.
    """

    caller: str
    shape: Shape
    leased: LeasedKey | None
    previous: Shape | None
    targets: tuple[bytes, ...] = ()


class Breakpoint:
    """Holds back the first write that it selects, until `release`."""

    def __init__(
        self, name: str, location: Callable[[Write], object], on_hit: Callable[[Write], bool]
    ) -> None:
        """Args:
        name: the fault's name, for the call's record.
        location: returns a key for a write's location in the code, or None to ignore the write.
        on_hit: acts on the caller. If it returns False, the write passes.
        """
        self.name = name
        self.location = location
        self.on_hit = on_hit
        self.hit: Write | None = None
        self.passed: set[object] = set()
        self._released = asyncio.Event()
        self._forward = False

    def release(self, *, forward: bool) -> None:
        self._forward = forward
        self._released.set()

    async def hold(self) -> bool:
        """Wait for `release`, and return whether the write is to be forwarded."""
        await self._released.wait()
        return self._forward


class Activity:
    """The callers' leased keys and writes so far.

    Attributes:
        shown: the kinds of activity that the program has shown so far.
        member: the name of the member that got the last call.
        ttl_s: the TTL of the lease that was last attached to a key, or 0.
        works_as_holder: whether a caller has written other keys while holding a leased key.
        chains: whether a caller has made two writes in a row.
    """

    def __init__(self) -> None:
        self.shown = {Need.NOTHING, Need.COPY, Need.CALL}
        self.member = ""
        self.ttl_s = 0
        self.chains = False
        self.works_as_holder = False
        self.leased_keys: dict[bytes, LeasedKey] = {}
        self.breakpoints: list[Breakpoint] = []
        self._ttls: dict[int, int] = {}
        self._last_write: dict[str, tuple[Shape, float]] = {}
        self._last_work: dict[str, float] = {}
        """When each caller last wrote something other than a leased key."""
        self._tried: set[tuple[str, object]] = set()
        self._killed_at: dict[str, float] = {}
        self._recovered_at: dict[str, float] = {}

    def on_request(self, caller: str, member: str, method: str) -> None:
        self.shown.update(_NEEDS_BY_METHOD.get(method, ()))
        self.member = member
        if (killed_at := self._killed_at.get(caller)) is not None:
            now = monotonic()
            if now > killed_at + IN_FLIGHT_S:
                self._recovered_at[caller] = now + min(now - killed_at, MAX_START_S)
                del self._killed_at[caller]

    def on_release(self) -> None:
        self.shown.add(Need.RELEASE)

    def on_kill(self, caller: str) -> None:
        """Note that a fault kills a caller. Any thread may call this."""
        self._killed_at[caller] = monotonic()

    def has_recovered(self, caller: str) -> bool:
        """Return whether a killed caller has been back for as long as its restart took."""
        waiting = caller in self._killed_at
        return not waiting and monotonic() >= self._recovered_at.get(caller, 0.0)

    def stops(self, caller: str, method: str, request: Any) -> Breakpoint | None:
        """Return the breakpoint that stops a request, if any."""
        if not self.breakpoints or not (keys := dict(_written_keys(request, None))):
            return None
        return self.stops_write(caller, method, keys)

    def stops_write(
        self, caller: str, method: str, keys: dict[bytes, int], targets: tuple[bytes, ...] = ()
    ) -> Breakpoint | None:
        """Like `stops`, but take a mapping from each written key to its lease."""
        leased = self.newest_leased_key(caller) if self._is_work(keys) else None
        shape, at = self._last_write.get(caller, (None, 0.0))
        previous = shape if monotonic() < at + RELATED_S else None
        write = Write(caller, _shape(method, keys), leased, previous, targets)
        for point in self.breakpoints:
            if point.hit is None and self._stops(point, write):
                point.hit = write
                return point
        return None

    def _stops(self, point: Breakpoint, write: Write) -> bool:
        """Prefer untried locations: stop at a tried location only on its second occurrence."""
        if (location := point.location(write)) is None:
            return False
        key = (point.name, location)
        if key in self._tried and (write.caller, key) not in point.passed:
            point.passed.add((write.caller, key))
            return False
        if not point.on_hit(write):
            return False
        if key in self._tried or len(self._tried) > MAX_REMEMBERED:  # begin the next round
            self._tried = {each for each in self._tried if each[0] != point.name}
        self._tried.add(key)
        return True

    def on_response(self, caller: str, call: Call, request: Any, response: Any) -> None:
        """Note the member's response to a unary call, even if a fault keeps it from the client."""
        if call.method == "LeaseGrant":
            self._ttls[response.ID] = response.TTL
            if len(self._ttls) > MAX_REMEMBERED:
                del self._ttls[next(iter(self._ttls))]
        elif call.method in ("Lock", "Campaign"):
            key = response.key if call.method == "Lock" else response.leader.key
            self._add_leased_key(caller, key, request.lease, response.header.revision)
        elif call.revision:
            self.on_write(caller, call, dict(_written_keys(request, response)))

    def on_lease(self, caller: str, call: Call) -> None:
        """Note that a caller has written a Lease of Kubernetes, whose holder is `call.holder`."""
        if call.holder and call.ttl:
            self.shown |= {Need.WRITE, Need.LEASE}
            self.ttl_s = call.ttl
            self._add_leased_key(
                caller, call.key, hash((caller, call.holder, call.ttl)), call.revision
            )
            self.leased_keys[call.key].renewed = monotonic()
        elif call.key in self.leased_keys:
            self.leased_keys.pop(call.key).ended = monotonic()

    def on_write(self, caller: str, call: Call, keys: dict[bytes, int]) -> None:
        """Note the keys that a call has written, each with its lease."""
        now = monotonic()
        self.shown.add(Need.WRITE)
        if self._is_work(keys):
            self._last_work[caller] = now
            self.works_as_holder = self.works_as_holder or bool(self.newest_leased_key(caller))
        for key, lease in keys.items():
            if lease:
                self._add_leased_key(caller, key, lease, call.revision)
        if keys:
            self.chains |= now < self._last_write.get(caller, (None, -RELATED_S))[1] + RELATED_S
            self._last_write[caller] = (_shape(call.method, keys), now)

    def _add_leased_key(self, caller: str, key: bytes, lease: int, revision: int) -> None:
        old = self.leased_keys.get(key)
        if old is not None and old.lease == lease:
            return
        if old is not None:
            self.leased_keys.pop(key).ended = monotonic()
        self.ttl_s = self._ttls.get(lease, self.ttl_s)
        self.leased_keys[key] = LeasedKey(caller, key, lease, self.ttl_s, revision)
        if self.ttl_s:
            self.shown.add(Need.LEASED_KEY)

    def _is_work(self, keys: dict[bytes, int]) -> bool:
        return any(not lease and key not in self.leased_keys for key, lease in keys.items())

    def on_change(self, change: Change) -> None:
        """Note an event of the store, which tells when a leased key is lost."""
        leased = self.leased_keys.get(change.key)
        if leased and change.lease != leased.lease and change.revision > leased.revision:
            self.leased_keys.pop(change.key).ended = monotonic()

    def forget(self, caller: str) -> None:
        """Forget a caller's leased keys and last write, because its process has ended."""
        self._last_write.pop(caller, None)
        self.leased_keys = {
            key: leased for key, leased in self.leased_keys.items() if leased.caller != caller
        }

    def newest_leased_key(self, caller: str) -> LeasedKey | None:
        """Return the newest leased key that a caller still has."""
        leased_keys = reversed(list(self.leased_keys.values()))
        return next((leased for leased in leased_keys if leased.caller == caller), None)

    def held(self, caller: str) -> LeasedKey | None:
        """Return a caller's newest leased key that is at the head of its lock's queue."""
        first: dict[bytes, LeasedKey] = {}
        for leased in self.leased_keys.copy().values():
            first.setdefault(lock_of(leased.key, leased.lease), leased)
        return next(
            (leased for leased in reversed(first.values()) if leased.caller == caller), None
        )

    def exclusive_first(self) -> list[LeasedKey]:
        """Return the leased keys, sorted by how many callers share their prefix, then by age.

        So a leader's key comes before the keys with which all copies register.
        """
        leased_keys = list(self.leased_keys.copy().values())
        callers = defaultdict[bytes, set[str]](set)
        for leased in leased_keys:
            callers[leased.key.rpartition(b"/")[0]].add(leased.caller)
        return sorted(leased_keys, key=lambda leased: len(callers[leased.key.rpartition(b"/")[0]]))

    def idle_s(self) -> float:
        """Return the time since any caller last wrote something other than a leased key."""
        return monotonic() - max(self._last_work.copy().values(), default=-math.inf)

    def taken_over(self, leased: LeasedKey) -> bool:
        """Return whether a leased key is lost, and another caller has done some work since."""
        others = (at for caller, at in self._last_work.copy().items() if caller != leased.caller)
        return bool(leased.ended) and any(at > leased.ended for at in others)


def _written_keys(request: Any, response: Any) -> Iterator[tuple[bytes, int]]:
    """Yield each written key with its lease. Without a response, include both Txn branches."""
    match request.DESCRIPTOR.name:
        case "PutRequest":
            yield request.key, request.lease
        case "DeleteRangeRequest":
            yield request.key, 0
        case "TxnRequest":
            branches = (request.success, request.failure)
            if response is not None:
                branches = (request.success, ()) if response.succeeded else ((), request.failure)
            for operation in (*branches[0], *branches[1]):
                if kind := operation.WhichOneof("request"):
                    yield from _written_keys(getattr(operation, kind), None)


def _shape(method: str, keys: dict[bytes, int]) -> Shape:
    return method, frozenset(map(key_shape, keys))
