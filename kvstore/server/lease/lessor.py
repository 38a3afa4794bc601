"""Leases: which ones exist, which keys are attached and, on the leader, when they expire.

All replicated state (grants, revocations, checkpoints, attachments) changes only when an entry is
applied, so it is the same on all members. Only the leader knows expiry times (LSE-20, LSE-23):
`promote` sets them, `demote` drops them, and renewals move them. This module never deletes a key
and proposes nothing. It reports what is due, and the node acts on it.

The trade-off: a renewal, by far the most frequent call, is one assignment. The heap of due times is
only updated when the old time arrives. So the heap may contain times that are too early, but never
any that are too late.

Times: `now` is monotonic seconds and must not go backwards between calls; TTLs are whole seconds.
"""

import heapq
import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from kvstore.api import errors
from kvstore.api.errors import EtcdError
from kvstore.server.histogram import Histogram, exponential
from kvstore.server.lease import encoding
from kvstore.server.lease.checkpoints import CheckpointSchedule
from kvstore.server.storage.backend.contract import LEASES, Backend, Readable

MAX_TTL_S = 9_000_000_000
"""Maximum TTL that can be granted (LSE-02)."""

TTL_BUCKETS_S = exponential(1, 2, 24)
"""Buckets of etcd_debugging_lease_ttl_total."""

EXPIRED_LIMIT = 500
"""Most leases that one call of `expired` returns for revocation (LSE-20)."""

EXPIRY_CHECKS = 5_000
"""Maximum number of leases that one call of `expired` looks at, which bounds its time to about 10
ms. Most of them have been renewed."""

REVOKE_RETRY_S = 3.0
"""Time after which `expired` returns a lease again if it is still not revoked (LSE-20)."""

SPREAD_MIN_LEASES = 1000
"""With at least this many leases, a new leader spreads their expiries (LSE-22)."""

SPREAD_PER_SECOND = 750
"""Most expiries per second once a new leader has spread them. This stays below the revocation rate
of `EXPIRED_LIMIT` per half second."""

STALE_HEAP_SLACK = 1024
"""Number of outdated heap entries, beyond one per lease, that are tolerated before a rebuild."""

RENEW_UNKNOWN = 0
"""Result of `renew`: the lease does not exist (LSE-06)."""

RENEW_EXPIRED = -1
"""Result of `renew`: the lease has expired but is not revoked yet. Wait until it is revoked or
leadership is lost, then ask again (LSE-11)."""


class RandomBits(Protocol):
    """The part of `random.Random` used to pick an id."""

    def getrandbits(self, k: int, /) -> int: ...


@dataclass(slots=True)
class Lease:
    ttl_s: int
    """Granted TTL."""
    remaining_s: int = 0
    """Remaining seconds at the last checkpoint. 0 = no checkpoint, the full TTL counts (LSE-24)."""
    expiry: float = math.inf
    """Monotonic seconds at which the lease ends; infinite on members that do not lead."""
    due: float = math.inf
    """Time of the lease's only valid heap entry. At most `expiry`, unless it is `revoking`."""
    keys: set[bytes] = field(default_factory=set)
    checkpoint_due: float = math.inf
    """Time of its entry in the checkpoint schedule; infinite if there is none."""
    handed_out: int = 0
    """Sequence number of its last checkpoint taken for proposal; 0 = none in this term."""
    settled: int = 0
    """Sequence number of its last checkpoint that is cancelled or can no longer be applied."""
    grant: int = 0
    """Index of the entry that granted it. Tells apart leases with the same id (`encoding`)."""
    extended: bool = False
    """Whether `Lessor.extend` has moved its expiry since the last renewal."""
    passed: Callable[[bytes], bool] | None = None
    """A test that all its keys are known to pass; see `Lessor.all_keys`."""

    @property
    def revoking(self) -> bool:
        """Whether `Lessor.expired` has returned it. Its expiry must not change after that."""
        return self.due > self.expiry

    @property
    def rest_s(self) -> int:
        """Seconds that a new leader gives the lease."""
        return self.remaining_s or self.ttl_s


class StoredLeases(NamedTuple):
    """The replicated state of a `Lessor`."""

    leases: dict[int, Lease]
    lease_of: dict[bytes, int]
    dangling: list[bytes]


def load_leases(tables: Readable, attachments: Iterable[tuple[bytes, int]]) -> StoredLeases:
    """Read the leases and attach their keys. Any thread may do this.

    Args:
        attachments: (key, lease id) of the latest version of each live key with a lease.
    """
    stored = StoredLeases({}, {}, [])
    for key, value in tables.scan(LEASES, b"", None):
        lease_id, ttl_s, remaining_s, grant = encoding.decode_lease(key, value)
        stored.leases[lease_id] = Lease(ttl_s, remaining_s, grant=grant)
    for key, lease_id in attachments:
        if lease_id in stored.leases:
            stored.leases[lease_id].keys.add(key)
            stored.lease_of[key] = lease_id
        else:
            stored.dangling.append(key)
    return stored


class Lessor:
    """All leases of the store; see the module docstring.

    Attributes:
        granted, renewed, revoked: numbers since start; renewals only count on the leader.
        ttls: the granted TTLs, seconds.
        dangling: keys whose lease did not exist at the last `restore`; a healthy store has none.
    """

    __slots__ = (
        "_backend",
        "_checkpoints",
        "_heap",
        "_lease_of",
        "_leases",
        "_min_ttl_s",
        "_primary",
        "dangling",
        "granted",
        "renewed",
        "revoked",
        "ttls",
    )

    def __init__(
        self, backend: Backend, *, min_ttl: int, checkpoint_interval_s: float = math.inf
    ) -> None:
        """Start empty; `restore` loads the leases from `backend`.

        Args:
            min_ttl: minimum TTL that this member proposes, in seconds, >= 1 (LSE-03: 1.5 election
                timeouts). It does not affect how entries are applied.
            checkpoint_interval_s: how often long leases are due for a checkpoint; by default never.

        Raises:
            ValueError: `min_ttl` is below 1.
        """
        if min_ttl < 1:
            raise ValueError(f"min_ttl: {min_ttl} is not at least 1 second")
        self._backend = backend
        self._min_ttl_s = min_ttl
        self._leases: dict[int, Lease] = {}
        self._lease_of: dict[bytes, int] = {}
        self.dangling: list[bytes] = []
        self._heap: list[tuple[float, int]] = []
        self._primary = False
        self._checkpoints = CheckpointSchedule(checkpoint_interval_s)
        self.granted = self.renewed = self.revoked = 0
        self.ttls = Histogram(TTL_BUCKETS_S)

    # Replicated state: changed by applied entries only, equal on all members.

    def restore(self, attachments: Iterable[tuple[bytes, int]]) -> None:
        """Load the leases from the backend (see `load_leases`), and `install` them."""
        self.install(load_leases(self._backend, attachments))

    def install(self, stored: StoredLeases) -> StoredLeases:
        """Replace all leases, at start or from a snapshot (LSE-23). Return the previous ones.

        Afterwards the member does not lead until `promote` is called.
        """
        previous = StoredLeases(self._leases, self._lease_of, self.dangling)
        self._leases = stored.leases
        self._lease_of = stored.lease_of
        self.dangling = stored.dangling
        self._primary = False
        self._heap = []
        self._checkpoints.clear({})
        return previous

    def pick_id(self, random: RandomBits) -> int:
        """Return a positive 63-bit id that is not in use here (LSE-01).

        The proposer picks the id before proposing, so that all members apply the same one.
        """
        while True:
            lease_id = random.getrandbits(63)
            if lease_id != 0 and lease_id not in self._leases:
                return lease_id

    def raised(self, ttl: int) -> int:
        """Return the TTL to propose: at least the minimum, even if `ttl` is 0 or negative (LSE-03).

        The proposer raises the TTL, so that all members store the same one whatever their settings.
        """
        return max(ttl, self._min_ttl_s)

    def grant(self, lease_id: int, ttl: int, now: float, index: int = 0) -> int:
        """Create a lease and return its TTL in seconds (LSE-01..03).

        Args:
            lease_id: any int64 but 0. The proposer has already replaced 0 ("pick one") by a real
                id.
            ttl: in seconds, already `raised` by the proposer.
            index: index of the log entry that grants the lease.

        Raises:
            EtcdError: LEASE_NOT_FOUND for id 0, LEASE_TTL_TOO_LARGE, LEASE_EXIST.
        """
        if lease_id == 0:
            raise EtcdError(errors.LEASE_NOT_FOUND)
        if ttl > MAX_TTL_S:
            raise EtcdError(errors.LEASE_TTL_TOO_LARGE)
        if lease_id in self._leases:
            raise EtcdError(errors.LEASE_EXIST)
        lease = Lease(ttl, grant=index)
        self._backend.put(
            LEASES, encoding.encode_id(lease_id), encoding.encode_lease(ttl, 0, index)
        )
        self._leases[lease_id] = lease
        self.granted += 1
        self.ttls.observe(lease.ttl_s)
        if self._primary:
            lease.expiry = lease.due = now + lease.ttl_s
            heapq.heappush(self._heap, (lease.due, lease_id))
            self._checkpoints.add(lease_id, lease, now)
        return lease.ttl_s

    def revoke(self, lease_id: int) -> list[bytes]:
        """Remove a lease with its attachments and return its keys in byte order (LSE-12, LSE-14).

        The caller deletes the keys, all in one revision.

        Raises:
            EtcdError: LEASE_NOT_FOUND (LSE-13).
        """
        lease = self._get(lease_id)
        self._backend.delete(LEASES, encoding.encode_id(lease_id))
        del self._leases[lease_id]
        self.revoked += 1
        for key in lease.keys:
            del self._lease_of[key]
        if len(self._heap) > 2 * len(self._leases) + STALE_HEAP_SLACK:
            self._rebuild_heap()
        return sorted(lease.keys)

    def checkpoint(self, lease_id: int, remaining: int, now: float) -> None:
        """Store how many seconds are left, 0 = the full TTL (LSE-24).

        A later `promote`, on any member, counts from there. If `is_checkpointed` is true,
        `checkpoint(id, 0)` must precede a renewal. Otherwise a failover could end the lease early.

        Raises:
            EtcdError: LEASE_NOT_FOUND.
        """
        lease = self._get(lease_id)
        lease.remaining_s = min(max(remaining, 0), lease.ttl_s)
        value = encoding.encode_lease(lease.ttl_s, lease.remaining_s, lease.grant)
        self._backend.put(LEASES, encoding.encode_id(lease_id), value)
        if self._primary:
            self._checkpoints.add(lease_id, lease, now)

    def attach(self, lease_id: int, key: bytes) -> None:
        """Attach `key` to a lease, and detach it from its previous one (LSE-14).

        Raises:
            EtcdError: LEASE_NOT_FOUND; the key then stays attached as it was.
        """
        lease = self._get(lease_id)
        self.detach(key)
        if lease.passed is not None and not lease.passed(key):
            lease.passed = None
        lease.keys.add(key)
        self._lease_of[key] = lease_id

    def detach(self, key: bytes) -> None:
        """Detach `key` from its lease, if any: it was deleted or written with lease 0."""
        lease_id = self._lease_of.pop(key, 0)
        if lease_id != 0:
            self._leases[lease_id].keys.discard(key)

    def detach_many(self, keys: Sequence[bytes]) -> None:
        """Detach each key from its lease, if any. Most have none."""
        if not self._lease_of.keys().isdisjoint(keys):
            for key in keys:
                self.detach(key)

    def exists(self, lease_id: int) -> bool:
        """Return whether the lease is granted and not revoked. An expired lease still exists."""
        return lease_id in self._leases

    def lease_of(self, key: bytes) -> int:
        """Return the id of the lease that `key` is attached to, 0 = none."""
        return self._lease_of.get(key, 0)

    def grant_of(self, lease_id: int) -> int:
        """Return the index of the entry that granted the lease, -1 if the lease does not exist."""
        lease = self._leases.get(lease_id)
        return -1 if lease is None else lease.grant

    def ttl(self, lease_id: int) -> int:
        """Return the granted TTL in seconds. Raises EtcdError: LEASE_NOT_FOUND."""
        return self._get(lease_id).ttl_s

    def keys(self, lease_id: int) -> list[bytes]:
        """Return the attached keys in any order (LSE-16). Raises EtcdError: LEASE_NOT_FOUND."""
        return list(self._get(lease_id).keys)

    def all_keys(self, lease_id: int, test: Callable[[bytes], bool]) -> bool:
        """Return whether all attached keys pass a test. Raises EtcdError: LEASE_NOT_FOUND.

        A lease remembers the last test that its keys have passed, and `attach` applies it to each
        new key. So a permission check need not visit all keys for each put. The test's result must
        depend on the key alone, and a test that has passed one key must never raise.
        """
        lease = self._get(lease_id)
        if lease.keys and lease.passed != test:
            if not all(map(test, lease.keys)):
                return False
            lease.passed = test
        return True

    def __len__(self) -> int:
        return len(self._leases)

    def ids(self) -> list[int]:
        """Return all lease ids: by expiry on the leader, otherwise in ascending order (LSE-19)."""
        leases = self._leases
        return sorted(leases, key=lambda lease_id: (leases[lease_id].expiry, lease_id))

    # Expiry times, which only the leader tracks.

    @property
    def is_primary(self) -> bool:
        """Whether this member leads and therefore tracks expiry times."""
        return self._primary

    def promote(self, now: float, extend: float) -> None:
        """Start to expire leases, once the leader has applied its first entry (LSE-21, LSE-22).

        Every lease gets its full TTL (or checkpointed remaining time) plus `extend` seconds, one
        election timeout: the former leader may have acknowledged renewals until just now. From
        `SPREAD_MIN_LEASES` leases on, expiries are spread out; that only makes them later, never
        earlier. If a leader is promoted again (in a new term), no lease gets less time than it had.
        """
        heap = []
        for lease_id, lease in self._leases.items():
            expiry = now + lease.rest_s + extend
            heap.append((max(expiry, lease.expiry) if self._primary else expiry, lease_id))
        heap.sort()  # a sorted list is a heap
        if len(heap) >= SPREAD_MIN_LEASES:
            heap = _spread(heap)
        self._checkpoints.clear(self._leases)
        for expiry, lease_id in heap:
            lease = self._leases[lease_id]
            lease.expiry = lease.due = expiry
            lease.extended = False
            self._checkpoints.add(lease_id, lease, now)
        self._heap = heap
        self._primary = True

    def demote(self) -> None:
        """Stop expiring leases: this member no longer leads (LSE-23)."""
        self._primary = False
        self._heap = []
        self._checkpoints.clear(self._leases)
        for lease in self._leases.values():
            lease.expiry = lease.due = math.inf

    def extend(self, seconds: float, latest: float = math.inf) -> None:
        """Extend leases by the time in which this leader was stalled, but not beyond `latest`.

        A lease is extended once between two renewals, so repeated stalls cannot keep it alive.
        """
        if self._primary:
            for lease in self._leases.values():
                if lease.expiry < latest and not (lease.extended or lease.revoking):
                    # The heap entry may stay too early: `expired` corrects it when it is due.
                    lease.expiry = min(lease.expiry + seconds, latest)
                    lease.extended = True

    def renew(self, lease_id: int, now: float, waited_s: float = 0.0) -> int:
        """Restart the TTL and return it in seconds (LSE-05, LSE-08).

        Args:
            waited_s: time since the renewal reached this leader. Expiry is judged as of then.

        Returns:
            The granted TTL, `RENEW_UNKNOWN` (0), or `RENEW_EXPIRED` (-1): an expired lease is never
                revived (LSE-11).

        Raises:
            EtcdError: NOT_PRIMARY_LESSOR if this member does not lead.
        """
        if not self._primary:
            raise EtcdError(errors.NOT_PRIMARY_LESSOR)
        lease = self._leases.get(lease_id)
        if lease is None:
            return RENEW_UNKNOWN
        if lease.expiry <= now - waited_s or lease.revoking:
            return RENEW_EXPIRED
        # A promotion may have extended the lease beyond a fresh TTL: never shorten it.
        lease.expiry = max(lease.expiry, now + lease.ttl_s)
        lease.extended = False
        self.renewed += 1
        return lease.ttl_s

    def remaining(self, lease_id: int, now: float) -> int:
        """Return the whole seconds left, rounded towards 0; 0 or below = expired (LSE-16, LSE-17).

        Raises:
            EtcdError: NOT_PRIMARY_LESSOR if this member does not lead, LEASE_NOT_FOUND.
        """
        if not self._primary:
            raise EtcdError(errors.NOT_PRIMARY_LESSOR)
        return int(self._get(lease_id).expiry - now)

    def has_due(self, now: float) -> bool:
        """Return whether `expired` has leases to look at."""
        return bool(self._heap) and self._heap[0][0] <= now

    def expired(self, now: float, limit: int = EXPIRED_LIMIT) -> list[int]:
        """Return up to `limit` leases to revoke, longest overdue first. Only the leader has any.

        A lease that still exists after `REVOKE_RETRY_S` is returned again, because the proposal to
        revoke it may have been lost (LSE-20).
        """
        expired_ids: list[int] = []
        heap = self._heap
        for _ in range(EXPIRY_CHECKS):
            if not heap or heap[0][0] > now or len(expired_ids) >= limit:
                break
            due_at, lease_id = heap[0]
            lease = self._leases.get(lease_id)
            if lease is None or lease.due != due_at:
                heapq.heappop(heap)  # revoked since, perhaps granted again
                continue
            if lease.expiry > now:
                lease.due = lease.expiry  # renewed since
            else:
                lease.due = now + REVOKE_RETRY_S
                expired_ids.append(lease_id)
            heapq.heapreplace(heap, (lease.due, lease_id))
        return expired_ids

    # Checkpoints, which replicate a lease's remaining time.

    def checkpoints_due(self, now: float) -> list[tuple[int, int]]:
        """Return (lease id, seconds left) of leases to checkpoint now. Only the leader has any."""
        return self._checkpoints.take(self._leases, now) if self._primary else []

    def is_checkpointed(self, lease_id: int) -> bool:
        """Return whether a checkpoint is applied or may be on its way through the log."""
        lease = self._leases.get(lease_id)
        return lease is not None and (lease.remaining_s > 0 or lease.handed_out > lease.settled)

    def last_checkpoint(self, lease_id: int) -> int:
        """Return the sequence number of the lease's last checkpoint, for `settle_checkpoints`."""
        lease = self._leases.get(lease_id)
        return 0 if lease is None else lease.handed_out

    def settle_checkpoints(self, lease_id: int, number: int) -> None:
        """Note that checkpoints up to `number` were overridden by an entry that is applied now."""
        lease = self._leases.get(lease_id)
        if lease is not None:
            lease.settled = max(lease.settled, number)

    def _get(self, lease_id: int) -> Lease:
        lease = self._leases.get(lease_id)
        if lease is None:
            raise EtcdError(errors.LEASE_NOT_FOUND)
        return lease

    def _rebuild_heap(self) -> None:
        self._heap = [(lease.due, lease_id) for lease_id, lease in self._leases.items()]
        heapq.heapify(self._heap)


def _spread(expiries: list[tuple[float, int]]) -> list[tuple[float, int]]:
    """Move sorted expiries at least 1/`SPREAD_PER_SECOND` s apart (LSE-22)."""
    step = 1 / SPREAD_PER_SECOND
    earliest = -math.inf
    spread = []
    for expiry, lease_id in expiries:
        delayed = max(expiry, earliest)
        spread.append((delayed, lease_id))
        earliest = delayed + step
    return spread
