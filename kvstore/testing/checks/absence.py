"""Finds a program that was gone or silent for most of the faults, which then tested nothing.

Such a run would pass every check, so its verdict must be unknown. `find` takes the longest period
in which no copy had a call open, not counting the `PROBES` of client libraries. The program was
absent if that period covers more than half of the time of the faults.

A job that has finished is gone too, and must pass. Its exit code cannot tell it from a service that
has quit, since both may exit with 0. But the service leaves a *setback* open: a failed call, a
broken watch or an ended lease, after which it never succeeded again.

Example: faults run from 1 to 61 s, and a program puts a key once a second.

    last put       then the program   result
    40 s           keeps running      present: it missed only about a third of the time
    10 s           keeps running      absent: "it fell silent at 10.0 s"
    10 s           exits with 0       a finished job
    10 s, failed   exits with 0       absent: "it quit at 11.0 s"

A job that ignores errors may happen to end on one. So an open setback does not count if the process
has recovered from the same kind before. The exception is a service that retried at least
`_MIN_RETRIES` times, and more often than ever before: it has given up.
"""

from collections.abc import Iterator
from itertools import accumulate
from typing import Final, NamedTuple

from kvstore.api.operations import Action
from kvstore.cluster.recording.calls import STREAMS, Call
from kvstore.cluster.recording.records import NS_PER_S, Fault
from kvstore.cluster.recording.run import Role
from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.run import RecordedCopy, Run, when
from kvstore.testing.checks.spans import NEVER, Times

PROBES: Final = ("Check", "Status", "MemberList")
"""Methods that client libraries call automatically, even after the program has stopped working."""
_FINISHED: Final = "exited with code 0"
_MIN_RETRIES: Final = 3
"""How many consecutive failures count as retries of one call."""


class Absence(NamedTuple):
    """Two clauses for the verdict: when the program was absent, and what its user can do."""

    fact: str
    advice: str


class _Setback(NamedTuple):
    """An incident or a failed call. `recovered_at` may be NEVER."""

    time: int
    kind: str
    recovered_at: int
    fault: Fault | None


def find(run: Run, *, unspent_ns: int, is_service: bool) -> Absence | None:
    """Return the absence, if any. `unspent_ns` is the fault time left when the program exited."""
    recording = run.recording
    if not recording.faults or recording.healing is None or run.since:
        return None
    first = recording.faults[0].start
    last = recording.healing + unspent_ns
    start, end = max(_silences(run), key=lambda gap: min(gap[1], last) - max(gap[0], first))
    share = (min(end, last) - max(start, first)) / max(1, last - first)
    if share <= 0.5 or not (unspent_ns or _misses_a_fault(run, start, end)):
        return None
    copies = list(run.latest.values())
    exits = [copy.process.exits[-1] for copy in copies if not copy.running]
    has_exited = len(exits) == len(copies) and all(each.text == _FINISHED for each in exits)
    still_open = [_open_setback(run, copy, is_service=is_service) for copy in copies]
    if end == NEVER and has_exited and not all(still_open):
        return None
    fault = next((each.fault for each in still_open if each and end == NEVER), None)
    missed = f"so it missed {share:.0%} of the time of the faults"
    if end < NEVER:
        fact = f"it made no call from {start / NS_PER_S:.1f} to {end / NS_PER_S:.1f} s, {missed}"
        return Absence(fact, "give it work with --load, or let it call more often")
    if has_exited and unspent_ns:
        fact = f"it quit {when(max(each.time for each in exits), fault)}, {missed}"
        return Absence(fact, "pass --supervised if it is a service, or --loop if it is a job")
    fact = f"it fell silent {when(start, fault)}, {missed}"
    return Absence(fact, "see whether an error has ended its work, or give it work with --load")


def _silences(run: Run) -> Iterator[tuple[int, int]]:
    """Yield the periods in which no copy had a call open. The last ends with NEVER."""
    copies = (p for p in run.recording.processes if p.role in (Role.PROGRAM, Role.SHARED))
    calls = [call for copy in copies for call in copy.calls]
    work_calls = [call for call in calls if not _is_probe(call)] or calls
    periods = sorted(period for call in work_calls for period in _busy(call)) or [(0, 0)]
    ends = accumulate((end for _, end in periods), max)
    yield from zip(ends, [*(start for start, _ in periods[1:]), NEVER], strict=True)


def _is_probe(call: Call) -> bool:
    return call.method in PROBES or call.method.startswith("/")


def _busy(call: Call) -> list[tuple[int, int]]:
    """Return when a call was active. A stream without a watch or a renewal is idle."""
    if call.method in ("Watch", "LeaseKeepAlive"):
        renewals = [(each.time, each.time) for each in call.renewals]
        return renewals + [(watch.start, watch.end) for watch in call.watches]
    return [(call.start, call.end)]


def _misses_a_fault(run: Run, start: int, end: int) -> bool:
    """Return whether a silence spans a fault that did not itself cause the silence."""
    copies = [copy.process for copy in run.copies]
    felt = run.causes.touching(copies, start if end == NEVER else end)
    return any(start < f.start and f.end < end and f not in felt for f in run.recording.faults)


def _open_setback(run: Run, copy: RecordedCopy, *, is_service: bool) -> _Setback | None:
    """Return the first setback that ended a process's work, or None."""
    own_keys = {each.binding.key for each in run.leased_keys[copy]}
    tries = [call for call in copy.calls if _is_work(call, own_keys)]
    work = [call for call in tries if call.answered]
    last_work = max((call.start for call in work), default=0)
    setbacks = sorted(_setbacks(run, copy, tries), key=lambda each: each.time)
    for kind in dict.fromkeys(each.kind for each in setbacks):
        streaks: dict[int, list[_Setback]] = {}
        for each in (each for each in setbacks if each.kind == kind):
            streaks.setdefault(each.recovered_at, []).append(each)
        if not (final := streaks.pop(NEVER, [])):
            continue
        # Another thread may work on while a service shuts down.
        is_last = final[-1].time > last_work or final[0].time > copy.end - REACTION_NS
        # A job that ignores errors may end on a failure. A service that does so has given up.
        longest = max(map(len, streaks.values()), default=0)
        has_given_up = is_service and len(final) >= _MIN_RETRIES and len(final) > longest
        if is_last and (not streaks or has_given_up):
            return final[0]
    return None


def _setbacks(run: Run, copy: RecordedCopy, tries: list[Call]) -> Iterator[_Setback]:
    successes = Times(call.start for call in tries if call.answered)
    for call in tries:
        if call.failed:
            fault = run.causes.of_call(call, call.end)
            yield _Setback(call.end, "call", successes.after(call.end), fault)
    reads = (read.call.start for read in copy.reads)
    resumed = Times([*reads, *(watch.start for watch, _ in copy.watches if watch.first)])
    for watch, stream in copy.watches:
        if watch.broken:
            fault = run.causes.of_call(stream, watch.end)
            yield _Setback(watch.end, watch.ending, resumed.after(watch.end), fault)
    granted = Times(grant.time for grant in copy.grants.values())
    expired = (each for each in run.leased_keys[copy] if each.last and each.last.expired)
    ends = {each.binding.lease: each.end for each in expired if each.end <= copy.end}
    for lease in copy.renewals:
        notified = copy.notified_at(lease)
        # Even without a failed renewal, the process may have seen its key's deletion.
        if (time := ends.get(lease, NEVER) if notified == NEVER else notified) < NEVER:
            since = min(time, ends.get(lease, NEVER))
            fault = run.causes.of_expiry(copy.process, since)
            yield _Setback(time, "lease", granted.after(since), fault)


def _is_work(call: Call, own_keys: set[bytes]) -> bool:
    """Return whether a call is real work, and not a stream, a probe or a cleanup at exit."""
    releases = any(op.action is Action.DELETE and op.key in own_keys for op in call.operations())
    is_cleanup = releases or call.method == "LeaseRevoke"
    return not (call.method in STREAMS or _is_probe(call) or is_cleanup)
