"""Finds the faults that affected a process. Only shrinking can tell which one made it fail.

A run proves something only if a fault has *touched* the program, and a finding should name its
likely cause. There are two kinds of evidence. A fault in the proxy leaves a `Hit` on each call that
it changes, which is certain. Any other fault must be inferred from the process's *symptoms*, such
as a call that fails or is slow at that time. The fault's `Reach` says which symptoms count.

Example: a program calls the member m0 three times.

    fault                    call                           touched
    lose-answer, 1 to 2 s    fails at 1.5 s, with a hit     yes: the hit names the fault
    kill m0, 4 to 6 s        fails at 6.5 s, without a hit  yes: within `AFTERMATH_NS` of the end
    pause m2, 10 to 12 s     succeeds at 11 s, in 10 ms     no: that is faster than `SLOW_NS`

`touching` returns the first two faults, and `of_call` returns the fault for one call. A failure
that has a hit is never a symptom of another fault. Neither is a prompt error that the server would
return without faults, such as NOT_FOUND. The inference can be wrong: on a busy machine, a call can
be slow during a fault by chance.
"""

import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise
from statistics import median_low
from typing import Final

from kvstore.cluster.recording.calls import WAITING, Call, Hit
from kvstore.cluster.recording.records import NS_PER_S, Fault, Sample
from kvstore.cluster.recording.run import APISERVER, Process, Reach, Recording

SLOW_NS: Final = NS_PER_S // 10
"""The duration above which a call counts as delayed by a concurrent fault on the members."""
AFTERMATH_NS: Final = NS_PER_S
"""Time after a fault in which a failed call is still attributed to it."""
MAX_TIMES: Final = 3
"""How many faults of one kind a message lists. If there are more, it gives only their number."""
_LATE_NS: Final = 3 * NS_PER_S
"""Longest time that a hit or a reconnection may take to show on a busy machine."""
_ROUNDING_NS: Final = 1000
_OWN_MISTAKES: Final = (
    "NOT_FOUND",
    "INVALID",
    "PERMISSION",
    "FAILED_PRE",
    "OUT_OF",
    "ALREADY",
    "40",
    "415",
    "422",
)
"""Prefixes of the status codes that a server returns regardless of faults."""
_WITHOUT_HITS: Final = (Reach.MEMBERS, Reach.ALARM, Reach.DATA, Reach.WATCHES, Reach.CONNECTIONS)
"""These faults can fail a call without the proxy recording a `Hit`."""
_SHOW_ALARMS: Final = ("Alarm", "Status")
_PARTS: Final = {"fail-reload": "compact-watch+fail"}
"""The parts of combined faults whose names are not of the form "a+b". A `Hit` names one part."""


class Causes:
    """The faults of a recording that had an effect. Raises KeyError for one of an unknown kind."""

    def __init__(self, recording: Recording) -> None:
        self._faults = sorted((f for f in recording.faults if f.effect), key=_start)
        self._reach = {fault.name: recording.reach[fault.name] for fault in self._faults}
        self._has_refusals = recording.has_refusals
        self._samples = recording.samples
        self._by_name: dict[str, list[Fault]] = defaultdict(list)
        for fault in self._faults:
            for hit_name in {fault.name, *_PARTS.get(fault.name, fault.name).split("+")}:
                self._by_name[hit_name].append(fault)

    def touching(self, processes: Iterable[Process], until: int) -> list[Fault]:
        """Return the faults that affected any of the processes up to a moment, oldest first."""
        fault_ids = {id(fault) for process in processes for fault in self._felt(process, until)}
        return [fault for fault in self._faults if id(fault) in fault_ids and fault.start <= until]

    def _felt(self, process: Process, until: int) -> Iterable[Fault | None]:
        """Yield the faults that hit a process's calls, then the faults that its symptoms show."""
        calls = [call for call in process.calls if call.start <= until]
        yield from (self._of_hit(hit) for call in calls for hit in call.hits if hit.time <= until)
        symptoms = _Symptoms(process, calls, self._samples, has_refusals=self._has_refusals)
        yield from (f for f in self._faults if symptoms.show(f, self._reach[f.name]))

    def _of_hit(self, hit: Hit) -> Fault | None:
        """Return the fault behind a hit, even a long-past one: tokens are found expired late."""
        named = self._by_name.get(hit.fault, [])
        index = bisect_right(named, hit.time + _ROUNDING_NS, key=_start)
        last = named[max(0, index - MAX_TIMES) : index][::-1]  # simulated faults can overlap
        return next((fault for fault in last if fault.end >= hit.time), last[0] if last else None)

    def of_call(self, call: Call, time: int) -> Fault | None:
        """Return the fault that explains what happened to a call at a moment, if one does."""
        if hit := _last_hit(call, time):
            return self._of_hit(hit)
        since = time if call.method in WAITING else call.start
        candidates = [
            fault
            for fault in self._before(time)
            if self._reach[fault.name] in _WITHOUT_HITS and fault.end + AFTERMATH_NS >= since
        ]
        if not candidates and call.hits and time - _LATE_NS < call.hits[-1].time <= time:
            return self._of_hit(call.hits[-1])
        return max(candidates, key=lambda fault: call.member in fault.targets, default=None)

    def of_expiry(self, process: Process, time: int) -> Fault | None:
        """Return the fault that explains why a lease of a process ended at a moment."""

        def suspicion(fault: Fault) -> int:
            reach = self._reach[fault.name]
            in_force = fault.end + AFTERMATH_NS >= time
            if reach is Reach.PROCESSES and process.name not in fault.targets:
                return -1
            if not in_force:
                return 0
            return {Reach.LEASES: 3, Reach.PROCESSES: 2}.get(reach, 1)

        likeliest = max(self._before(time), key=suspicion, default=None)
        return likeliest if likeliest and suspicion(likeliest) > 0 else None

    def _before(self, time: int) -> Sequence[Fault]:
        """Return the last faults that began before a moment, newest first."""
        index = bisect_right(self._faults, time, key=_start)
        return self._faults[max(0, index - 20) : index][::-1]


class _Symptoms:
    """The traces that faults leave in a process, apart from the hits that the proxy records."""

    def __init__(
        self,
        process: Process,
        calls: Sequence[Call],
        samples: Sequence[Sample],
        *,
        has_refusals: bool,
    ) -> None:
        self._name = process.name
        self._members = {call.member for call in calls}
        self._first_call = calls[0].start if calls else math.inf
        self._first_lease = next((c.start for c in calls if c.lease or c.renewals), math.inf)
        self._disturbed = Periods(filter(None, map(_disturbance, calls)))
        self._alarm_reads = Periods.of(call for call in calls if call.method in _SHOW_ALARMS)
        self._watches = Periods.of(call for call in calls if call.watches)
        self._crashes = Periods((end.time, end.time) for end in process.exits if end.failed)
        # If refused connections are recorded, they are failed calls, and need no inference.
        self._outages = _Outages(() if has_refusals else calls, samples)

    def show(self, fault: Fault, reach: Reach) -> bool:
        """Return whether a fault affected the process."""
        match reach:
            case Reach.CALLS:  # the proxy marks every call that such a fault hits
                return False
            case Reach.PROCESSES:
                return self._name in fault.targets
            case Reach.LEASES:  # its lease can end without any failed call
                return self._first_lease <= fault.end
            case Reach.DATA:  # whatever it had read or written may be gone
                return self._first_call <= fault.end
            case Reach.ALARM:  # a successful response can show the alarm too
                return self._was_disturbed(fault) or self._alarm_reads.overlaps(
                    fault.start, fault.end
                )
            case Reach.WATCHES:  # late events leave no trace in a call, so an open watch is enough
                return self._was_disturbed(fault) or self._watches.overlaps(fault.start, fault.end)
            case Reach.MEMBERS:
                return self._lost_service(fault)
            case Reach.CONNECTIONS:
                return self._lost_connection(fault)

    def _was_disturbed(self, fault: Fault) -> bool:
        """Return whether a call failed or was slow during a fault, or just after it."""
        return self._disturbed.overlaps(fault.start, fault.end + AFTERMATH_NS)

    def _lost_service(self, fault: Fault) -> bool:
        return self._was_disturbed(fault) or self._outages.show(fault)

    def _lost_connection(self, fault: Fault) -> bool:
        # Only connections from or to a target break.
        is_party = self._name in fault.targets or not self._members.isdisjoint(fault.targets)
        # A process that exits at a refused connection has made no call that could show it.
        crashed = self._crashes.overlaps(fault.start, fault.end + AFTERMATH_NS)
        return is_party and (self._lost_service(fault) or crashed)


class Periods:
    """A set of time intervals, indexed for overlap queries."""

    def __init__(self, periods: Iterable[tuple[int, int]]) -> None:
        ordered = sorted(periods)
        self._starts = [start for start, _ in ordered]
        self._latest_ends = list(accumulate((end for _, end in ordered), max))

    @classmethod
    def of(cls, calls: Iterable[Call]) -> Periods:
        return cls((call.start, call.end) for call in calls)

    def overlaps(self, start: int, end: int) -> bool:
        index = bisect_right(self._starts, end)
        return index > 0 and self._latest_ends[index - 1] >= start


class _Outages:
    """Infers failed connects, which record no call, from a client's failover or silence."""

    def __init__(self, calls: Sequence[Call], samples: Sequence[Sample]) -> None:
        self._samples = samples
        moves: dict[str, list[tuple[int, int]]] = defaultdict(list)
        for one, following in pairwise(calls):
            if one.member != following.member:
                moves[one.member].append((following.start, following.start))
        self._moves = {member: Periods(times) for member, times in moves.items()}
        gaps = list(pairwise(call.start for call in calls))
        long_ns = max(SLOW_NS, 3 * median_low([end - start for start, end in gaps] or [0]))
        self._silences = [(start, end) for start, end in gaps if end - start > long_ns]

    def show(self, fault: Fault) -> bool:
        """Return whether the client left the fault's target, or was silent for its duration."""
        moves = (self._moves[member] for member in fault.targets if member in self._moves)
        index = bisect_right(self._silences, (fault.end, fault.end))
        return any(each.overlaps(fault.start, fault.end) for each in moves) or any(
            start >= fault.start - AFTERMATH_NS
            and fault.end - SLOW_NS <= end <= self._down_until(fault) + _LATE_NS
            for start, end in self._silences[max(0, index - 1) : index]
        )

    def _down_until(self, fault: Fault) -> int:
        """Return when a target was last seen down before it came back. A start can take seconds."""
        down_at = fault.end
        for sample in self._samples[bisect_right(self._samples, fault.end, key=_time) :]:
            if not any("error" in sample.members.get(name, ()) for name in fault.targets):
                return down_at
            down_at = sample.time
        return fault.end


def _time(sample: Sample) -> int:
    return sample.time


def _start(fault: Fault) -> int:
    return fault.start


def _last_hit(call: Call, time: int) -> Hit | None:
    """Return the last hit before `time`. On a stream, only a recent hit counts."""
    hit = next((hit for hit in reversed(call.hits) if hit.time <= time), None)
    stale = hit is not None and call.method in WAITING and hit.time < time - SLOW_NS
    return None if stale else hit


def _disturbance(call: Call) -> tuple[int, int] | None:
    """Return when a call failed or was slow, unless a fault in the proxy explains that."""
    if call.code.startswith(_OWN_MISTAKES) and call.end - call.start <= SLOW_NS:
        return None
    if call.method in WAITING:
        return (call.end, call.end) if call.failed and not _last_hit(call, call.end) else None
    unusual = call.failed or call.end - call.start > SLOW_NS
    return (call.start, call.end) if unusual and not call.hits else None


def is_outage(fault: Fault, reach: Reach, copy: str) -> bool:
    """Return whether a fault can block a copy's Lease renewals without leaving a failed request."""
    if reach is Reach.DATA:
        return True  # kube-apiserver is down during the restore
    named = copy in fault.targets or APISERVER in fault.targets
    return named and reach in (Reach.PROCESSES, Reach.CONNECTIONS)


def name(fault: Fault) -> str:
    """Return a fault with its targets and time: "kill m1 at 3.2 s"."""
    return f"{' '.join([fault.name, *fault.targets])} at {fault.start / NS_PER_S:.1f} s"


def listed(faults: Sequence[Fault]) -> str:
    """Describe faults for a message. A frequent kind is summarized by its count."""
    kinds: dict[str, list[Fault]] = defaultdict(list)
    for fault in faults:
        kinds[fault.name].append(fault)
    words = []
    for fault in faults:
        if len(same := kinds[fault.name]) <= MAX_TIMES:
            words.append(name(fault))
        elif fault is same[0]:
            when = f"from {fault.start / NS_PER_S:.1f} to {same[-1].start / NS_PER_S:.1f} s"
            words.append(f"{fault.name} {len(same):,} times {when}")
    return ", ".join(words)
