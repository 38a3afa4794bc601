"""The server kept rejecting a process's calls for a reason that only the process can fix. The
process did not fix the cause in time. The check applies if the server rejected all of the process's
calls, or all calls that used a particular expired or revoked lease.

The check also warns if a process stops making calls after a failure, and stays silent after the
faults end.

To find the cause, look at the last error that the process got. Usually, the process never renews
its token, keeps using a lease that has ended, never reconnects its client, or has left its main
loop because of an exception.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Final

from kvstore.cluster.recording.calls import OPEN, STREAMS, Call
from kvstore.cluster.recording.records import Fault
from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.run import RecordedCopy, Run, when
from kvstore.testing.checks.spans import NEVER
from kvstore.text.words import count, duration, printable, quoted

LEVEL: Final = Level.ERROR
_RETRIES: Final = 3
"""How many rejected calls make a finding. Fewer may be separate jobs, each rightly abandoned."""
_HARMLESS: Final = ("Check", "Compact", "LeaseRevoke")
"""Methods to ignore: health checks, and calls that are rejected if their work is already done."""
_CAUSED_BY_OTHERS: Final = ("already exists", "future revision")
"""Errors that another process can resolve, so that retrying is correct."""
_SILENCE_FACTOR: Final = 1.5
"""A silence must exceed the longest earlier pause by this factor: a program may call rarely."""


def find(run: Run) -> Iterator[Finding]:
    for copy in run.copies:
        if not any(call.failed for call in copy.calls):
            continue
        calls = [c for c in copy.calls if c.method not in _HARMLESS and c.method[:1] != "/"]
        # One bug often yields both kinds of series, so deduplicate them by their first call.
        series = {
            each[0]: each for each in (*_without_success(calls), *_by_ended_lease(copy, calls))
        }
        yield from filter(None, (_still_rejected(run, copy, each) for each in series.values()))
        yield from _fallen_silent(run, copy, calls)


def _without_success(calls: Sequence[Call]) -> Iterator[list[Call]]:
    """Yield each series of rejected calls between which nothing has worked."""
    series: list[Call] = []
    good_methods: set[str] = set()
    last_heard = 0
    for call in calls:
        # A stream that is merely open proves nothing: Go's client keeps one after its last lease.
        works = call.heard if call.method in STREAMS else call.answered
        if series and (works or last_heard > series[0].end):
            yield series
            series = []
        if works:
            good_methods.add(call.method)
            last_heard = max(last_heard, call.heard)
        elif call.rejected and call.method in good_methods:  # ignore methods that never worked
            is_caused_by_others = any(words in call.message for words in _CAUSED_BY_OTHERS)
            if not is_caused_by_others:
                series.append(call)
    if series:
        yield series


def _by_ended_lease(copy: RecordedCopy, calls: Sequence[Call]) -> Iterator[list[Call]]:
    """For each ended lease, yield the calls that still used it, even if other calls succeeded."""
    rejected: dict[int, list[Call]] = defaultdict(list)
    for call in calls:
        if call.method == "LeaseGrant" and call.answered and call.lease in rejected:
            yield rejected.pop(call.lease)  # a program may choose the same id again
        elif call.finds_no_lease:
            for lease in call.leases() & copy.grants.keys():  # skip ids that never existed
                rejected[lease].append(call)
    yield from rejected.values()


def _still_rejected(run: Run, copy: RecordedCopy, series: list[Call]) -> Finding | None:
    first = series[0]
    due = run.due(copy, series[0].end)
    late_indexes = (at for at in range(_RETRIES - 1, len(series)) if series[at].start >= due)
    number = next(late_indexes, None)
    if number is None and not _keeps_retrying(series, copy.end):
        return None
    last = series[-1 if number is None else number]
    error = printable(last.message or last.code, 200)
    calls = count(series.index(last), "more call")
    what = f"In the next {duration(last.end - first.end)} the server rejected {calls}"
    fault = _fault(run, copy, first)
    return Finding(
        level=LEVEL,
        who=copy.process.name,
        time=first.end,
        certain_at=NEVER if number is None else last.end,
        text=f'{_failure(copy, first, fault)} {what}, the last with "{error}".',
        calls=[first, last],
        fault=fault,
    )


def _keeps_retrying(series: list[Call], now: int) -> bool:
    """Return whether another call is to be expected. A backoff may double its pauses."""
    pauses = [later.start - call.end for call, later in pairwise(series)]
    return bool(pauses) and now < series[-1].end + 2 * max(pauses) + REACTION_NS


def _fallen_silent(run: Run, copy: RecordedCopy, calls: Sequence[Call]) -> Iterator[Finding]:
    """Warn of a process that stays silent after healing. It may just have finished its work."""
    healing = run.recording.healing
    if healing is None or copy.end <= healing or any(call.code == OPEN for call in calls):
        return
    last_good = max((call.heard if call.failed else call.end for call in calls), default=0)
    failed = [call for call in calls if call.failed and call.end >= last_good]
    busy_until = list(accumulate((call.end for call in calls), max))
    if not failed or busy_until[-1] > healing + REACTION_NS:
        return
    due = run.due(copy, max(healing, busy_until[-1]))
    pauses = (call.start - end for end, call in zip(busy_until, calls[1:], strict=False))
    if max(copy.end, due) - busy_until[-1] > _SILENCE_FACTOR * max(pauses, default=0):
        fault = _fault(run, copy, failed[0])
        yield Finding(
            level=Level.WARNING,
            who=copy.process.name,
            time=failed[0].end,
            certain_at=due,
            text=f"{_failure(copy, failed[0], fault)} It has made no call for"
            f" {duration(copy.end - busy_until[-1])}, and has none open.",
            calls=[failed[0], failed[-1]],
            fault=fault,
        )


def _fault(run: Run, copy: RecordedCopy, call: Call) -> Fault | None:
    expiry = run.causes.of_expiry(copy.process, call.end) if call.finds_no_lease else None
    fault = expiry or run.causes.of_call(call, call.end)
    return fault or next(reversed(run.causes.touching([copy.process], call.end)), None)


def _failure(copy: RecordedCopy, call: Call, fault: Fault | None) -> str:
    article = "An" if call.method[:1].upper() in "AEIOU" else "A"
    key = f" of {quoted(call.key)}" if call.key else ""
    return f"{article} {call.method}{key} by {copy.who} failed {when(call.end, fault)}."
