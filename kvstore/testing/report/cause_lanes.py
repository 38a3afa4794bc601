"""Draw the lanes that show a cause: findings, holders of locks, and writes without an answer."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.sentences import describe, late
from kvstore.cluster.recording.unanswered import UnansweredWrite
from kvstore.testing.checks.finding import Found, Level
from kvstore.testing.report import svg
from kvstore.testing.report.page import text
from kvstore.testing.report.program_run import by_anchor
from kvstore.testing.report.tenures import Tenure
from kvstore.testing.report.timeline import Timeline, caption, lane
from kvstore.text.words import count, quoted

MAX_LOCKS: Final = 4
MAX_HOLDERS: Final = 8
"""The most lanes that are drawn for one lock."""
FINEST: Final = 1 / 250
"""The timeline's resolution, as a fraction of the run. Closer tenures of a process share a bar."""
STYLES: Final = {Level.ERROR: "wrong", Level.WARNING: "unknown"}


def findings(found: Sequence[Found], axis: Timeline) -> Iterator[str]:
    """Yield a lane for each finding, with a mark that leads to its section."""
    if found:
        yield caption("Findings", {STYLES[each.first.level]: each.first.level for each in found})
    for anchor, each in by_anchor(found).items():
        mark = axis.mark(STYLES[each.first.level], each.first.time, str(each), anchor)
        yield lane(f'<a href="#{text(anchor)}">{text(each.check)}</a>', mark)


def locks(tenures: Mapping[bytes, Sequence[Tenure]], axis: Timeline) -> Iterator[str]:
    """Yield a caption for each lock, and a lane for each of its holders."""
    for lock in islice(tenures, MAX_LOCKS):
        bars = _bars(tenures[lock], axis)
        alternates = any(turns[1:] for own in bars.values() for turns in own)
        yield caption(f"Who held {quoted(lock, 90)}", {"turns": "in turns"} if alternates else {})
        for who in sorted(islice(bars, MAX_HOLDERS)):
            yield lane(text(who, 40), "".join(_bar(turns, axis) for turns in bars[who]))
        if len(bars) > MAX_HOLDERS:
            yield caption(f"{count(len(bars) - MAX_HOLDERS, 'later holder')} not drawn", {})
    if len(tenures) > MAX_LOCKS:
        yield caption(f"{count(len(tenures) - MAX_LOCKS, 'more lock')} not drawn", {})


def _bars(tenures: Sequence[Tenure], axis: Timeline) -> dict[str, list[list[Tenure]]]:
    """Group each holder's tenures into the bars to be drawn."""
    bars: dict[str, list[list[Tenure]]] = defaultdict(list)

    def is_brief(start: int, end: int) -> bool:
        return axis.share(end) - axis.share(start) < FINEST

    for tenure in tenures:
        own = bars[tenure.who]
        # Only brief tenures share a bar, so a long one always shows its true ends.
        if own and is_brief(own[-1][-1].start, tenure.end):
            own[-1].append(tenure)
        else:
            own.append([tenure])
    return bars


def _bar(turns: Sequence[Tenure], axis: Timeline) -> str:
    who = turns[0].who
    start = turns[0].start
    end = turns[-1].end
    style, times = ("turns", f" {len(turns):,} times") if turns[1:] else ("holder", "")
    title = f"{who} held it{times} from {start / NS_PER_S:.3f} to {end / NS_PER_S:.3f} s"
    return axis.bar(style, start, end, title, who)


def writes(
    unanswered: Sequence[UnansweredWrite], listed: Mapping[str, UnansweredWrite], axis: Timeline
) -> Iterator[str]:
    """Yield a lane for each caller of the listed writes, and one lane of dots for the others.

    Args:
        listed: the writes, by the HTML anchor of their log rows.
    """
    if not listed:
        return
    marks: dict[str, list[str]] = defaultdict(list)
    for anchor, write in listed.items():
        if write.late_ns:
            marks[write.who].append(axis.bar("late", write.call.end, write.time, late(write)))
            marks[write.who].append(axis.mark("late", write.time, late(write), anchor))
        else:
            title = describe(write.call, write=write)
            marks[write.who].append(axis.mark("lost", write.time, title, anchor))
    legend = {"lost": "applied before its call ended", "late": "applied afterwards"}
    yield caption("Writes without an answer", legend)
    yield from (lane(text(who, 40), "".join(marks[who])) for who in sorted(marks))
    calls = {write.call for write in listed.values()}
    if others := [(axis.share(each.time), 9) for each in unanswered if each.call not in calls]:
        yield lane(f"{len(others):,} more", svg.drawing("writes", 17, svg.dots("late", others)))
