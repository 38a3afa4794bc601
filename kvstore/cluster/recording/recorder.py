"""Collects the calls and the store's events of a run, and drops the oldest if they are too many."""

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from kvstore.cluster.recording.calls import OPEN, Call, Ending
from kvstore.cluster.recording.records import Fault, Sample
from kvstore.cluster.recording.run import Change, Process, Reach, Recording, Role

MAX_ENTRIES: Final = 500_000
"""The limit on calls, watches and renewals together. The store's events have the same limit."""
ANY_COPY: Final = "any copy"


class Recorder:
    """Collects a recording. The proxy's thread calls `call` and `grow`; another calls `change`.

    Attributes:
        now: returns the nanoseconds since the run began.
        counts: all calls of each caller, including those that were dropped.
    """

    def __init__(self, now: Callable[[], int], limit: int = MAX_ENTRIES) -> None:
        self.now = now
        self.counts: defaultdict[str, int] = defaultdict(int)
        self._calls: defaultdict[str, list[Call]] = defaultdict(list)
        self._changes: deque[Change] = deque(maxlen=limit)
        self._limit = limit
        self._capacity = limit
        self._whole_from = 0

    def call(self, caller: str, call: Call) -> None:
        """Add a call as it begins. The proxy fills in the same object later."""
        self.counts[caller] += 1
        self._calls[caller].append(call)
        self.grow()

    def grow(self) -> None:
        """Count one more call, watch or renewal against the limit."""
        self._capacity -= 1
        if self._capacity < 0:
            self._drop_oldest()

    def change(self, change: Change) -> None:
        self._changes.append(change)

    @property
    def revision(self) -> int:
        return self._changes[-1].revision if self._changes else 0

    def _drop_oldest(self) -> None:
        """Drop the oldest quarter of the entries, except calls and watches that are still open."""
        all_calls = [call for calls in self._calls.values() for call in calls]
        times = [call.start for call in all_calls]
        times += (watch.start for call in all_calls for watch in call.watches)
        times += (renewal.time for call in all_calls for renewal in call.renewals)
        self._whole_from = since = max(self._whole_from, sorted(times)[len(times) // 4] + 1)
        size = 0
        for calls in self._calls.values():
            calls[:] = [call for call in calls if call.code == OPEN or call.end >= since]
            for call in calls:
                if call.watches:
                    call.watches = [
                        w for w in call.watches if w.ending is Ending.OPEN or w.end >= since
                    ]
                if call.renewals:
                    call.renewals = [each for each in call.renewals if each.time >= since]
                size += 1 + len(call.watches) + len(call.renewals)
        self._capacity = max(self._limit - size, self._limit // 4)

    def calls(self) -> dict[str, list[Call]]:
        """Return a snapshot of each caller's calls. Open calls end at the present time."""
        return {caller: self.calls_of(caller) for caller in self._calls}

    def calls_of(self, caller: str, since: int = 0) -> list[Call]:
        """Return a snapshot of the calls that one caller has begun since a given time."""
        now = self.now()
        calls = self._calls.get(caller, [])
        later = calls[bisect_left(calls, since, key=lambda call: call.start) :] if since else calls
        return [_frozen(call, now) if call.code == OPEN else call for call in later]

    def recording(
        self,
        calls: Mapping[str, Sequence[Call]],
        processes: Iterable[Process],
        faults: Sequence[Fault],
        reach: Callable[[str], Reach],
        samples: Sequence[Sample],
        healing: int | None,
    ) -> Recording:
        """Return the run so far. Each process gets the calls that are listed under its name."""
        # Time has passed since `calls` was taken, but its open watches must not seem to end.
        end = self.now()
        unassigned = {
            caller: [_frozen(call, end) if call.code == OPEN else call for call in own]
            for caller, own in calls.items()
        }
        callers = [replace(each, calls=unassigned.pop(each.name, ())) for each in processes]
        # The remaining calls came through the advertised ports, so their copy is unknown.
        callers += [Process(ANY_COPY, rest, role=Role.SHARED) for rest in unassigned.values()]
        changes = list(self._changes)
        first_change = changes[0].time + 1 if len(changes) == self._limit else 0
        return Recording(
            processes=callers,
            changes=changes,
            faults=faults,
            reach={fault.name: reach(fault.name) for fault in faults},
            samples=samples,
            healing=healing,
            end=end,
            whole_from=max(self._whole_from, first_change),
        )


def _frozen(call: Call, now: int) -> Call:
    watches = [replace(w, end=now) if w.ending is Ending.OPEN else w for w in call.watches]
    return replace(call, end=now, watches=watches, renewals=list(call.renewals))
