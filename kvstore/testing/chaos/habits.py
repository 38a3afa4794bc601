"""Finds a program's routine calls, so that a strict run can skip faults that would hit nothing.

Calls made during startup or recovery are not routine, since they will not recur while a fault is
active. Separate faults target the calls of a recovery.
"""

from collections.abc import Iterator
from typing import Final

from kvstore.api.operations import Action
from kvstore.cluster.faults.calls import SCRATCH_KEY
from kvstore.cluster.proxies.rpcs.activity import Need
from kvstore.cluster.proxies.rpcs.rules import WRITES
from kvstore.cluster.recording.calls import WAITING, Call
from kvstore.cluster.recording.causes import Periods
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.checks.run import RecordedCopy, Run
from kvstore.testing.checks.spans import Times

JUDGED: Final = (Need.CALL, Need.WRITE, Need.RELEASE, Need.EVENT, Need.WATCH, Need.LEASE)
"""The preconditions of faults (`Need`) that `last_met` can detect."""
_AFTERMATH_NS: Final = NS_PER_S
"""How long after a recovery a call still counts as part of it."""
_START_NS: Final = 2 * NS_PER_S
"""How long a restarted program is assumed to be starting up, counted from its first call."""
_LONGEST_NS: Final = 10 * NS_PER_S
"""The longest that a recovery is assumed to take. After that, it counts as abandoned."""
_RECENT_NS: Final = 5 * NS_PER_S
"""How long an ended watch or lease still counts, since the program may soon open another."""


def last_met(run: Run, started: int, *, loops: bool = False) -> dict[Need, int]:
    """Return when a routine call last met each need, ignoring everything up to `started`.

    With `loops`, the calls just after a restart are routine too. Otherwise they count as recovery.
    """
    met = dict[Need, int]()
    now = run.recording.end
    for copy in run.copies:
        first_call = copy.calls[0].start
        restart = [] if loops or first_call < started else [(first_call, first_call + _START_NS)]
        recoveries = Periods([*restart, *_recoveries(copy)])
        for time, need in (*_of_calls(copy), *_of_events(run, copy)):
            if time > max(started, met.get(need, 0)) and not recoveries.overlaps(time, time):
                met[need] = time
        for watch, _ in copy.watches:
            if watch.first and watch.end > now - _RECENT_NS:
                met[Need.WATCH] = max(met.get(Need.WATCH, 0), watch.end)
        leases = (*copy.grants.values(), *(own[-1][0] for own in copy.renewals.values()))
        for each in leases:
            if each.ttl and each.time + each.ttl * NS_PER_S > now - _RECENT_NS:
                met[Need.LEASE] = max(met.get(Need.LEASE, 0), each.time)
    return met


def _of_calls(copy: RecordedCopy) -> Iterator[tuple[int, Need]]:
    for call in copy.calls:
        yield from ((renewal.time, Need.CALL) for renewal in call.renewals[-1:] if renewal.ttl)
        # Skip plain HTTP and health checks, into which the proxy injects no faults.
        is_etcd_rpc = call.method != "Check" and not call.method.startswith("/")
        if call.answered and is_etcd_rpc and not (call.watches or call.renewals):
            yield from ((call.start, need) for need in _needs(call))


def _needs(call: Call) -> Iterator[Need]:
    yield Need.CALL
    if call.method in WRITES and (call.revision or call.method != "Txn"):
        yield Need.WRITE
    if call.method == "LeaseRevoke" or any(op.action is Action.DELETE for op in call.operations()):
        yield Need.RELEASE


def _of_events(run: Run, copy: RecordedCopy) -> Iterator[tuple[int, Need]]:
    """Yield the times of the watched events, except events that faults caused."""
    for watch in {watch.span: watch for watch, _ in copy.watches}.values():
        for change in run.events(watch, 0):
            is_expiry = change.value is None and run.causes.of_expiry(copy.process, change.time)
            if change.key != SCRATCH_KEY and not is_expiry:
                yield change.time, Need.EVENT


def _recoveries(copy: RecordedCopy) -> Iterator[tuple[int, int]]:
    """Yield the periods from each incident until the process has recovered."""
    watch_times = Times(watch.start for watch, _ in copy.watches if watch.first)
    lease_times = Times(call.start for call in copy.calls if call.answered and call.leases())
    losses = [(watch.end, watch_times) for watch, _ in copy.watches if watch.broken]
    losses += [(copy.notified_at(lease), lease_times) for lease in copy.renewals]
    for time, resumptions in losses:
        yield time, min(resumptions.after(time), time + _LONGEST_NS) + _AFTERMATH_NS
    # A retry does not count as routine. A routine call will come again anyway.
    answered = Times(call.start for call in copy.calls if call.answered)
    for call in copy.calls:
        if call.failed and call.method not in WAITING:
            yield call.start, answered.after(call.end)
