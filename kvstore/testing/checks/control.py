"""Counts the watches and leased keys of all copies, and compares them with a control run.

No call shows whether a program means to keep a watch or a key. A run without faults does: the
program needs whatever it has held there for three times the patience, and still holds at the end.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace

from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.run import WATCHES, Holding, Incarnation, Run, when
from kvstore.testing.checks.spans import Times
from kvstore.testing.recording.calls import Span
from kvstore.text.words import duration, keys_words


def permanent_ns(run: Run) -> int:
    """Return how long a control run must hold a watch or a key to show that it is permanent."""
    return run.patience * (1 if run.on_kubernetes else 3)  # Kubernetes' patience is over a minute


def confirm(run: Run, control: Run, finding: Finding) -> Finding | None:
    """Check a suspicion against the control run. Return an error, a warning, or None to drop it."""
    if (suspect := finding.suspect) is None:
        return finding
    held, usual = _comparable(run, control, suspect)
    if (now := finding.certain_at) > suspect.copy.end:  # the incident is still open
        return finding if _permanent(control, usual) else None
    expected = _permanent(control, usual)
    actual = len(_distinct(held, max(now - REACTION_NS, (suspect.end + now) // 2), now))
    differs = actual < expected
    if suspect.end >= now:  # the suspect was leaked rather than lost
        actual = sum(each.start <= now <= each.end for each in held)
        expected = expected and max(sum(b.start <= a.start < b.end for b in usual) for a in usual)
        differs = 0 < expected < actual
    is_too_short = control.recording.end < now and any(c.running for c in control.incarnations)
    if differs and is_too_short:
        return replace(finding, level=Level.WARNING)
    if not differs:
        return None if finding.is_count else replace(finding, level=Level.WARNING, suspect=None)
    counts = f"The count of such {suspect.kind} was {actual}, but {expected} without faults."
    if actual < expected:
        counts += f" Jobs of over {duration(permanent_ns(run))} need a longer patience."
    return replace(finding, level=Level.ERROR, text=f"{finding.text} {counts}", suspect=None)


def _comparable(run: Run, control: Run, suspect: Holding) -> tuple[list[Holding], list[Holding]]:
    """Return each run's watches or keys that resemble `suspect`. Key names can vary by run."""
    held, usual = run.holdings[suspect.kind], control.holdings[suspect.kind]
    shared = {each.span for each in held} & {each.span for each in usual}
    nearby = {each.span for each in (*held, *usual) if each.folder == suspect.folder}
    if not any(each.span in nearby for each in usual):  # the folder's name is random too
        nearby = {each.span for each in (*held, *usual)}
    spans = nearby - shared | {suspect.span} if suspect.span in shared else nearby
    return [h for h in held if h.span in spans], [h for h in usual if h.span in spans]


def _permanent(control: Run, holdings: Iterable[Holding]) -> int:
    """Count the watches or keys held until the end, ignoring the short gaps of a reopening."""
    merged: dict[tuple[Incarnation, Span], Holding] = {}
    for each in (each for each in holdings if each.last_used):
        last = merged.get((each.copy, each.span), each)
        start = last.start if each.start <= last.end + REACTION_NS else each.start
        merged[each.copy, each.span] = each._replace(start=start, end=max(last.end, each.end))
    kept = set()
    for (copy, span), each in merged.items():
        needed = permanent_ns(control) if copy.running else (copy.end - copy.calls[0].start) // 2
        if each.end >= copy.end - REACTION_NS and each.end - each.start >= needed:
            kept.add((copy.process.name, span))
    return len(kept)


def _distinct(holdings: Iterable[Holding], start: int, end: int) -> set[tuple[str, Span]]:
    return {(h.copy.process.name, h.span) for h in holdings if h.start <= end and h.end >= start}


def _folders(run: Run, kind: str) -> Iterator[tuple[list[Holding], list[Holding], int]]:
    """For each key prefix, yield all holdings, those at the first fault, and the end time."""
    if run.recording.healing is None or not run.recording.faults or run.on_kubernetes:
        return
    by_folder, first_fault = defaultdict(list), run.recording.faults[0].start
    for each in run.holdings[kind]:
        by_folder[each.folder].append(each)
    for held in by_folder.values():
        if before := [each for each in held if each.start < first_fault <= each.end]:
            yield held, before, min(run.latest[each.copy.process.name].end for each in held)


def lost(run: Run, kind: str) -> Iterator[Finding]:
    """Yield a suspicion for each prefix with fewer watches or keys than before the faults."""
    for held, before, end in _folders(run, kind):
        remaining = _distinct(held, end - REACTION_NS, end)
        gone = [h for h in held if h.last_used and (h.copy.process.name, h.span) not in remaining]
        if gone and len(remaining) < len(_distinct(before, 0, end)):
            last = max(gone, key=lambda each: each.end)
            due = max(end, *(run.due(c, last.end) for c in run.latest.values() if c.end >= end))
            if not run.has_stepped_down(last, due):
                text = f"ended {when(last.end, None)}, and nothing has replaced it."
                yield _suspicion(last, last.end, due, text)


def left_over(run: Run, kind: str) -> Iterator[Finding]:
    """Yield a suspicion for each prefix with more watches or keys in use than before the faults."""
    faults = Times(fault.start for fault in run.recording.faults)
    for held, before, end in _folders(run, kind):
        kept = [each for each in held if each.start <= end <= each.end]
        for old in kept if len(kept) > len(before) else ():
            later = (h for h in held if h.copy is old.copy and h.start >= faults.after(old.start))
            new = next((h for h in later if kind != WATCHES or h.span == old.span), None)
            if new and old.last_used >= run.due(old.copy, new.start):
                text = f"was still in use {duration(end - new.start)} after its replacement began."
                yield _suspicion(old, new.start, end, text)
                break


def _suspicion(suspect: Holding, time: int, due: int, text: str) -> Finding:
    noun = "watch on" if suspect.kind == WATCHES else "key"
    return Finding(
        level=Level.WARNING,
        who=suspect.copy.process.name,
        time=time,
        certain_at=due,
        text=f"The {noun} {keys_words(*suspect.span)} of {suspect.copy.who} {text}",
        calls=[suspect.call] if suspect.call else [],
        suspect=suspect,
        is_count=True,
    )
