"""From 2 s after healing, a process had no successful call, no open call and no message on a
stream. It is an error if it made several calls and all failed, and a warning if it fell silent
after a failure. One healthy thread hides a stuck one.

Look at the last error. The usual causes are a token that is never renewed, a lease that has ended,
a client that is never reconnected, and a loop that an exception has ended.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.run import Life, Run, when
from kvstore.testing.recording.calls import OPEN, Call
from kvstore.testing.recording.records import NS_PER_S
from kvstore.text.words import count, duration, printable, quoted

LEVEL: Final = Level.ERROR
_RECONNECT_NS: Final = 2 * NS_PER_S
_MOMENT_NS: Final = NS_PER_S
_RETRIES: Final = 2
"""A process that repeats a failing call more often than this is not just backing off."""


def find(run: Run) -> Iterator[Finding]:
    if (healing := run.recording.healing) is None:
        return
    for life in run.lives:
        calls = [call for call in life.calls if not _is_routine(call, life)]
        last_good = max(map(_good_until, calls), default=0)
        if life.end > healing and last_good <= healing + _RECONNECT_NS:
            failed = [call for call in calls if call.failed and call.end >= last_good]
            late = [call for call in failed if call.start > healing + _RECONNECT_NS]
            # A method that has never worked for this program does not fail because of a fault.
            worked = {call.method for call in calls if _good_until(call)}
            if sum(call.method in worked for call in late) > 1:
                error = printable(late[-1].message or late[-1].code, 200)
                what = f"All its {count(len(late), 'call')} after healing failed, the last with"
                yield _finding(run, life, Level.ERROR, failed, f'{what} "{error}".')
            elif failed and not late and _is_silent(calls, max(life.end, run.calm_after(0))):
                silence = duration(life.end - max(call.end for call in calls))
                what = f"It has made no call for {silence}, and has none open."
                yield _finding(run, life, Level.WARNING, failed, what)


def _is_routine(call: Call, life: Life) -> bool:
    """Return whether it is a health check, or too young to tell."""
    young = call.code == OPEN and not call.heard and call.start > life.end - _MOMENT_NS
    return young or call.method == "Check" or call.method.startswith("/")


def _good_until(call: Call) -> int:
    return call.heard if call.failed else call.end


def _is_silent(calls: list[Call], until: int) -> bool:
    """Return whether a pause until then is much longer than any before."""
    busy_until = list(accumulate((call.end for call in calls), max))
    pauses = (call.start - end for end, call in zip(busy_until, calls[1:], strict=False))
    return until - busy_until[-1] > 1.5 * max(pauses, default=0)


def _finding(run: Run, life: Life, level: Level, failed: list[Call], what: str) -> Finding:
    first, fault = failed[0], run.causes.of_call(failed[0], failed[0].end)
    fault = fault or next(reversed(run.causes.touching([life.process], first.end)), None)
    key = f" of {quoted(first.key)}" if first.key else ""
    last, healing = failed[-1], run.recording.healing or 0
    repeats = sum((c.method, c.key) == (last.method, last.key) for c in failed if c.start > healing)
    article = "An" if first.method[:1].upper() in "AEIOU" else "A"
    return Finding(
        level=level,
        who=life.process.name,
        time=first.end,
        certain_at=max(run.calm_after(0), 0 if repeats > _RETRIES else run.after_backoff(last.end)),
        text=f"{article} {first.method}{key} by {life.who} failed {when(first.end, fault)}, and it"
        f" has not recovered. {what}",
        calls=[first, last],
        fault=fault,
    )
