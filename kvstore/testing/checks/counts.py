"""Suspects a loss or a leak if a program has fewer or more watches or keys than before the faults.

The count at the end of a run is not enough, because a later fault can make the program start
afresh. So the count is also taken when the patience for an incident runs out. That is weaker
evidence, so it applies only to a loss that follows an error, and to a surplus that the process
never gives up by itself. `control` judges the suspicions.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from kvstore.api.operations import Span
from kvstore.testing.checks import siblings
from kvstore.testing.checks.control import distinct
from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.run import WATCHES, Holding, RecordedCopy, Run, when
from kvstore.testing.checks.spans import NEVER, Times
from kvstore.text.words import duration


def lost(run: Run, kind: str) -> Iterator[Finding]:
    """Yield suspicions for each group with fewer watches or keys than before the faults."""
    for held, before, end in _groups(run, kind):
        usual = len(distinct(before, 0, end))
        yield from _lost_for_a_while(run, held, usual, end)
        if run.recording.healing is not None:
            yield from _lost_at_the_end(run, held, usual, end)


def _lost_at_the_end(run: Run, held: list[Holding], usual: int, end: int) -> Iterator[Finding]:
    remaining = distinct(held, end - REACTION_NS, end)
    gone = [h for h in held if h.last_used and (h.copy.process.name, h.span) not in remaining]
    if gone and len(remaining) < usual:
        last = max(gone, key=lambda each: each.end)
        due = max(end, *(run.due(c, last.end) for c in run.latest.values() if c.end >= end))
        if not run.has_stepped_down(last, due):
            text = f"ended {when(last.end, None)}, and nothing has replaced it."
            yield _suspicion(last, last.end, due, text)


def _lost_for_a_while(run: Run, held: list[Holding], usual: int, end: int) -> Iterator[Finding]:
    """Yield what a process ended after an error, and restored only after a later fault.

    During the faults it also yields an open finding, so that the next fault waits.
    """
    faults = Times(fault.start for fault in run.recording.faults)
    starts = Times(each.start for each in held)
    for last in (each for each in held if each.last_used and not _is_never_given_up(each, end)):
        due = run.due(last.copy, last.end)
        resumed = starts.after(last.end)
        if resumed <= due or not _follows_an_error(last):
            continue
        is_open = run.recording.healing is None and end < due
        is_restored = faults.after(last.end) < resumed < NEVER and any(
            each.span == last.span and each.start >= resumed for each in held
        )
        now = min(due, end)
        is_short = len(distinct(held, now, now)) < usual
        if (is_open or is_restored) and is_short and not run.has_stepped_down(last, due):
            text = f"ended {when(last.end, None)}, after an error. Nothing replaced it in time."
            yield _suspicion(last, last.end, due, text)


def _follows_an_error(ended: Holding) -> bool:
    calls = ended.copy.calls_between(ended.start, ended.end)
    recent = (call for call in calls if abs(call.end - ended.end) <= REACTION_NS)
    return any(call.failed and call.hits and call is not ended.call for call in recent)


class _Overlap(NamedTuple):
    """A watch or key, when its replacement began, and by when its process must give it up."""

    old: Holding
    since: int
    due: int

    def suspicion(self, now: int, certain_at: int) -> Finding:
        text = f"was still in use {duration(now - self.since)} after its replacement began."
        return _suspicion(self.old, self.since, certain_at, text)


def left_over(run: Run, kind: str) -> Iterator[Finding]:
    """Yield suspicions for each group with more watches or keys in use than before the faults."""
    is_healed = run.recording.healing is not None
    for held, before, end in _groups(run, kind):
        overlaps = list(_overlaps(run, held, end))
        has_surplus = sum(each.start <= end <= each.end for each in held) > len(before)
        current = [each for each in overlaps if has_surplus and end <= each.old.end]
        overdue = [each for each in current if each.old.last_used >= each.due]
        if overdue:
            yield overdue[0].suspicion(end, certain_at=end)
            continue
        if earlier := _first_surplus(held, before, overlaps, end):
            yield earlier.suspicion(earlier.due, certain_at=earlier.due)
        # One suspicion is enough for a control run, so no further fault needs to wait.
        if is_healed or not earlier:
            yield from _pending(current, end)


def _overlaps(run: Run, held: list[Holding], end: int) -> Iterator[_Overlap]:
    """Yield each lasting watch or key beside which a similar one began after a fault."""
    faults = Times(fault.start for fault in run.recording.faults)
    rivals: dict[tuple[RecordedCopy, Span | None], list[Holding]] = defaultdict(list)
    for each in sorted(held, key=_start):
        rivals[each.copy, each.span if each.kind == WATCHES else None].append(each)
    for own in rivals.values():
        first_starts: dict[Span, int] = {}
        for index, old in enumerate(own):
            # A watch or key that is restored after a fault keeps the age of the original.
            fault = faults.after(first_starts.setdefault(old.span, old.start))
            new = bisect_left(own, fault, lo=index + 1, key=_start)
            is_replaced = new < len(own) and own[new].start <= old.end
            if is_replaced and old.last_used and _is_never_given_up(old, end):
                yield _Overlap(old, own[new].start, run.due(old.copy, own[new].start))


def _first_surplus(
    held: list[Holding], before: list[Holding], overlaps: list[_Overlap], end: int
) -> _Overlap | None:
    """Return the first overlap at whose deadline its copy, and the program, held too many."""
    usual = max(Counter(each.copy for each in before).values())
    lasting = [each for each in held if _is_never_given_up(each, end)]

    @cache
    def has_surplus(copy: RecordedCopy, now: int) -> bool:
        owners = [each.copy for each in lasting if each.is_in_use(now)]
        return len(owners) > len(before) and owners.count(copy) > usual

    overdue = (each for each in overlaps if each.old.is_in_use(each.due))
    return next((each for each in overdue if has_surplus(each.old.copy, each.due)), None)


def _pending(overlaps: list[_Overlap], end: int) -> Iterator[Finding]:
    """Yield open findings, so that the run waits until the process has had time to clean up."""
    for each in overlaps:
        if each.old.last_used > each.since:  # only a use after the deadline proves the leak
            yield each.suspicion(end, certain_at=NEVER)
        elif end < each.due:
            yield each.suspicion(end, certain_at=each.due)


def _is_never_given_up(held: Holding, end: int) -> bool:
    return held.is_taken or held.end >= end


def _start(held: Holding) -> int:
    return held.start


def _groups(run: Run, kind: str) -> Iterator[tuple[list[Holding], list[Holding], int]]:
    """For each group of similar holdings, yield all, those at the first fault, and the end time."""
    if not run.recording.faults or run.on_kubernetes:
        return
    first_fault = run.recording.faults[0].start
    for held in siblings.groups(run.holdings[kind], lambda each: each.patterns):
        if before := [each for each in held if each.start < first_fault <= each.end]:
            yield held, before, min(run.latest[each.copy.process.name].end for each in held)


def _suspicion(suspect: Holding, time: int, due: int, text: str) -> Finding:
    """Return a finding that rests on a count alone, and so needs a control run."""
    return Finding(
        level=Level.WARNING,
        who=suspect.copy.process.name,
        time=time,
        certain_at=due,
        text=f"The {suspect.words} of {suspect.copy.who} {text}",
        calls=[suspect.call] if suspect.call else [],
        suspect=suspect,
        is_count=True,
    )
