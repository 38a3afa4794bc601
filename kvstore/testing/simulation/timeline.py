"""The short timeline of a failed run, for the terminal. It marks every gap."""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final

from kvstore.cluster.recording.causes import Causes
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.report import unanswered_writes
from kvstore.testing.report.program_log import Entry, Kind, Log
from kvstore.testing.simulation import evidence
from kvstore.testing.simulation.rows import Row, rows
from kvstore.testing.simulation.trial import Outcome
from kvstore.text.words import count, printable

MAX_UNANSWERED: Final = 6
MAX_COLUMNS: Final = 200
_MAX_INLINE_GAP: Final = 3
"""A gap of at most this many read-only calls is noted at the end of the previous row."""
_NO_TIME: Final = f"{'⋮':>8}  "


def lines(outcome: Outcome) -> Iterator[str]:
    """Yield the rows in order of time, and then the count of the writes that were omitted."""
    history = outcome.verdict.history
    found = outcome.verdict.found
    suspects = [*evidence.keys(outcome, history), *(k for each in found for k in each.first.keys)]
    unanswered, others = unanswered_writes.choose(history.unanswered, suspects, MAX_UNANSWERED)
    cited = [call for each in found for call in each.first.calls]
    cited += (write.call for write in unanswered)
    all_rows = rows(Log(outcome.recording, history, found).entries, history, cited)
    chosen = evidence.choose(outcome, all_rows, list(dict.fromkeys(cited)))
    marked = [(i in chosen, r) for i, r in enumerate(all_rows) if i in chosen or not r.is_extra]
    runs = [(shown, [r for _, r in run]) for shown, run in groupby(marked, lambda each: each[0])]
    # Show a single omitted row, since its gap marker would take a line too.
    runs = [(shown or len(run) == 1, run) for shown, run in runs]
    width = max((len(row.entry.who) for shown, run in runs if shown for row in run), default=0)
    text: list[str] = []
    for shown, run in runs:
        if shown:
            for row in run:
                start = f"{row.entry.time / NS_PER_S:8.3f} s  {row.entry.who:{width}}"
                text.append(f"{start}  {_mark(row, outcome.verdict.run.causes)}{words(row.entry)}")
        elif text and len(run) <= _MAX_INLINE_GAP and {*map(_noun, run)} == {Kind.CALL.value}:
            text[-1] += f"  ⋮ {_gap(run)}"
        else:
            text.append(f"{_NO_TIME}  {'':{width}}  {_gap(run)}")
    yield from text
    if others:
        yield unanswered_writes.left_out(others)


def words(entry: Entry) -> str:
    """Return a row without its time and process."""
    # Do not truncate an unanswered write, because its outcome is at the end of the row.
    return printable(entry.words, None if entry.write else MAX_COLUMNS)


def _mark(row: Row, causes: Causes) -> str:
    """Name the fault that has hit a row's call. It comes first, since a long row is cut."""
    call = row.call
    if call is None or row.is_extra or row.entry.kind not in (Kind.HIT, Kind.FAILED):
        return ""
    cause = None if call.rejected else causes.of_call(call, call.end)
    name = call.fault or (cause.name if cause else "")
    return f"[{name}] " if name else ""


def _gap(omitted: Sequence[Row]) -> str:
    """Summarize omitted rows by kind. Writes are counted separately: they change the store."""
    nouns = Counter(map(_noun, omitted))
    return f"({', '.join(count(number, noun) for noun, number in nouns.items())} left out)"


def _noun(row: Row) -> str:
    return "write" if row.versions and row.entry.kind is Kind.CALL else row.entry.kind.value
