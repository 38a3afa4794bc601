"""Finds who held each lock, election and Lease of Kubernetes, and when."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from kvstore.cluster.recording.calls import WRITE_VERBS, Call
from kvstore.cluster.recording.key_history import UNKNOWN, KeyHistory
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Recording, Role


class Tenure(NamedTuple):
    """A period in which a process held a lock according to the store, whatever it believed."""

    who: str
    start: int
    end: int


def of_run(run: Recording, history: KeyHistory, keys: Sequence[bytes]) -> dict[bytes, list[Tenure]]:
    """Return the tenures of each contended lock and of each Lease. Locks of `keys` come first."""
    suspects = {name for key in keys for name in (key, key.rpartition(b"/")[0])}
    locks = {
        lock: [
            Tenure(who, start, end)
            for (start, who), (end, _) in pairwise([*holders, (run.end, "")])
            if who
        ]
        for lock, holders in history.holders.items()
        if len(history.users[lock] - {UNKNOWN}) > 1 or lock in suspects
    }
    locks |= _of_leases(run)
    ranked = sorted(locks, key=lambda lock: (lock not in suspects, -len(locks[lock])))
    return {lock: locks[lock] for lock in ranked if locks[lock]}


def _of_leases(run: Recording) -> dict[bytes, list[Tenure]]:
    writes: dict[bytes, list[tuple[str, Call]]] = defaultdict(list)
    for process in (each for each in run.processes if each.role is not Role.SERVER):
        for call in process.calls:
            if call.method in WRITE_VERBS and call.revision:
                writes[call.key].append((process.name, call))
    leases = {key: own for key, own in writes.items() if any(call.holder for _, call in own)}
    seen = {change.revision: change.time for change in run.changes} if leases else {}
    return {key: list(_of_lease(own, seen, run.end)) for key, own in leases.items()}


def _of_lease(writes: list[tuple[str, Call]], seen: dict[int, int], end: int) -> Iterator[Tenure]:
    """Each renewal holds a Lease until the next write, or until its duration has passed."""
    # Date each write by its response or its watch event, whichever came first: either can lag.
    dated = [(min(c.end, seen.get(c.revision, c.end)), who, c) for who, c in writes]
    dated.sort(key=lambda each: each[0])
    next_times = [*(time for time, _, _ in dated[1:]), end]
    tenure: Tenure | None = None
    for (start, who, call), next_time in zip(dated, next_times, strict=True):
        if call.holder and call.ttl:
            renews = tenure is not None and (tenure.who, tenure.end) == (who, start)
            if tenure is not None and not renews:
                yield tenure
            since = tenure.start if tenure is not None and renews else start
            tenure = Tenure(who, since, min(next_time, start + call.ttl * NS_PER_S))
    if tenure is not None:
        yield tenure
