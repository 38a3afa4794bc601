"""List a program's calls, output and exits, the faults and the leaders in order of time.

The log has a bounded number of rows however long the run was. Between two starts or ends of faults
it shows the first and last entries of each kind, and folds the others.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import groupby
from typing import Final

from kvstore.cluster.recording.calls import OPEN, STREAMS, Call
from kvstore.cluster.recording.key_history import KeyHistory
from kvstore.cluster.recording.records import NS_PER_S, aim, reigns
from kvstore.cluster.recording.run import Line, Process, Recording
from kvstore.cluster.recording.sentences import MAX_KEY, MAX_LINE, describe, late
from kvstore.cluster.recording.unanswered import UnansweredWrite
from kvstore.testing.checks.finding import Found
from kvstore.testing.report.page import text
from kvstore.text.words import count, without_ansi

MAX_ROWS: Final = 300
"""The most rows of each kind that are shown outside collapsed sections (folds)."""
MAX_FOLDED_ROWS: Final = 3000
"""The most rows inside all folds together."""
FEW_ROWS: Final = 40
"""A kind of entry with at most this many rows is shown in full."""
ROWS_PER_PHASE: Final = 4
"""Rows shown per phase for a kind above `FEW_ROWS`. Each start or end of a fault begins a phase."""


class Kind(Enum):
    """The kind of a log entry. The value is the noun that counts it in a fold."""

    CALL = "call"
    FAILED = "failed call"
    HIT = "faulted call"
    LATE = "late write"
    OPENED = "opened stream"
    STDOUT = "output line"
    STDERR = "stderr line"
    EXIT = "exit"
    FAILURE = "failure"
    LEASE = "lease or lock event"
    FINDING = "finding"
    LEADER = "leader change"
    PHASE = "fault event"


_BEFORE_FAILURE: Final = {
    Kind.CALL: 4,
    Kind.FAILED: 2,
    Kind.HIT: 3,
    Kind.LATE: 2,
    Kind.LEASE: 2,
    Kind.FINDING: 2,
    Kind.STDOUT: 5,
    Kind.STDERR: 16,  # a traceback should fit
}
"""How many entries of each kind from the failed process are shown before its failure."""
_OTHERS_BEFORE_FAILURE: Final = {Kind.PHASE: 3, Kind.HIT: 2, Kind.LATE: 2, Kind.FINDING: 2}
"""The same for the cluster and the other processes, whose faults can be the cause too."""
_NEAR_FAILURE: Final = 5
"""How many entries of any process are shown just before the failure."""
_RECENT_NS: Final = 2 * NS_PER_S
"""How far back the excerpt shows output and failed calls. Older ones belong to earlier faults."""


@dataclass(slots=True)
class Entry:
    """One row of the log. A call is listed at its end time, when the program got the response.

    Attributes:
        write: the call's effect, if it got no response. A late write gets a second row.
    """

    time: int
    kind: Kind
    who: str
    style: str
    what: Call | Line | str
    write: UnansweredWrite | None = None

    @property
    def words(self) -> str:
        """The row without its time and process."""
        if self.write is not None and self.kind is Kind.LATE:
            return late(self.write)
        if isinstance(self.what, Call):
            return describe(self.what, opened=self.kind is Kind.OPENED, write=self.write)
        return without_ansi(self.what.text) if isinstance(self.what, Line) else self.what


def style_of(call: Call) -> str:
    """Return "fault", "failed" or "ok". Cancelling is the normal way to end a stream."""
    if call.fault:
        return "fault"
    closed = call.code == "CANCELLED" and call.method in STREAMS
    return "ok" if call.answered or call.code == OPEN or closed else "failed"


def stays_open(call: Call) -> bool:
    """Return whether a call is a lasting stream. Some clients open one for each keep-alive."""
    return call.method in STREAMS and call.end - call.start > NS_PER_S


class Log:
    """All entries of a run.

    Attributes:
        failure: the first failed exit, if any.
    """

    def __init__(
        self,
        run: Recording,
        history: KeyHistory | None = None,
        found: Sequence[Found] = (),
        writes: Iterable[UnansweredWrite] = (),
    ) -> None:
        """The rows of `writes`, a part of `history.unanswered`, are never folded."""
        notices, unanswered = (history.notices, history.unanswered) if history else ((), ())
        tied = {write.call: write for write in unanswered}
        entries = [*_of_cluster(run), *(e for p in run.processes for e in _of_process(p, tied))]
        entries += (Entry(n.time, Kind.LEASE, n.who, "leader", n.text) for n in notices)
        entries += map(_of_finding, found)
        self.entries = sorted(entries, key=lambda entry: entry.time)
        first = next((n for n, e in enumerate(self.entries) if e.kind is Kind.FAILURE), None)
        self.failure = None if first is None else self.entries[first]
        self._lead_up = set() if first is None else self._leading_to(first)
        cited = {call for each in found for call in each.first.calls}
        cited.update(write.call for write in writes)
        self._cited = {
            number: entry.what
            for number, entry in enumerate(self.entries if cited else ())
            if isinstance(entry.what, Call) and entry.what in cited
        }

    def links(self, calls: Collection[Call]) -> str:
        """Return the rows of cited calls, each as a link to the same row in the whole log."""
        numbers = (number for number, call in self._cited.items() if call in calls)
        rows = (f'<a href="#entry-{n}">{_entry(self.entries[n])}</a>' for n in numbers)
        return f'<div class="log">{"".join(rows)}</div>'

    def anchor(self, write: UnansweredWrite) -> str:
        """Return the HTML id of a cited write's last row."""
        return f"entry-{max(n for n, call in self._cited.items() if call is write.call)}"

    def whole(self) -> str:
        """Return the log as HTML, or "" if it is empty."""
        phase = 0
        groups: dict[Kind, dict[int, list[int]]] = defaultdict(lambda: defaultdict(list))
        for number, entry in enumerate(self.entries):
            if entry.kind is Kind.PHASE:
                phase += 1
            groups[entry.kind][phase].append(number)
        shown = {*self._lead_up, *self._cited}
        anchors = {id(self.entries[n]): f"entry-{n}" for n in self._cited}
        groups.pop(Kind.CALL, None)
        for phases in groups.values():
            most = max(ROWS_PER_PHASE, _fair_share(list(map(len, phases.values())), FEW_ROWS))
            shown.update(_ends([n for own in phases.values() for n in _ends(own, most)], MAX_ROWS))
        runs = [
            (show, [self.entries[number] for number in run])
            for show, run in groupby(range(len(self.entries)), shown.__contains__)
        ]
        each = _fair_share([len(run) for show, run in runs if not show], MAX_FOLDED_ROWS)
        rows = [
            "".join(_entry(entry, anchors.get(id(entry), "")) for entry in run)
            if show or len(run) == 1
            else _fold(run, each)
            for show, run in runs
        ]
        return f'<div class="log">{"".join(rows)}</div>' if rows else ""

    def before_failure(self) -> str:
        """Return HTML for the lead-up to the first failure, or "" if that is the whole log."""
        if len(self._lead_up) == len(self.entries):
            return ""
        rows = [
            _entry(self.entries[n]) + ("" if n + 1 in self._lead_up else "<hr>")
            for n in sorted(self._lead_up)
        ]
        excerpt = "".join(rows).removesuffix("<hr>")
        gaps = ""
        if "<hr>" in excerpt:
            gaps = '<p class="dim">Dotted lines stand for entries left out.</p>'
        return excerpt and f'<div class="log">{excerpt}</div>{gaps}'

    def _leading_to(self, failure: int) -> set[int]:
        """Return the indexes of the failure and of the entries that may explain it."""
        who = self.entries[failure].who
        shown = set(range(max(0, failure - _NEAR_FAILURE), failure + 1))
        own = Counter(_BEFORE_FAILURE)
        others = Counter(_OTHERS_BEFORE_FAILURE)
        latest = 0
        for number in reversed(range(failure)):
            entry = self.entries[number]
            quota = own if entry.who == who else others
            if entry.kind in (Kind.STDOUT, Kind.STDERR, Kind.FAILED) and entry.who == who:
                latest = latest or entry.time
                if entry.time < latest - _RECENT_NS:
                    continue
            if entry.style != "missed" and quota[entry.kind] > 0:
                shown.add(number)
                quota[entry.kind] -= 1
        return shown


def _of_cluster(run: Recording) -> Iterator[Entry]:
    for fault in run.faults:
        words = f"{fault.name} {aim(fault)}".strip()
        yield Entry(
            fault.start, Kind.PHASE, "fault", "fault begins" if fault.effect else "missed", words
        )
        if fault.effect and fault.end > fault.start:
            yield Entry(fault.end, Kind.PHASE, "fault", "fault ends", f"{fault.name} is over")
    if run.healing is not None:
        yield Entry(run.healing, Kind.PHASE, "cluster", "healing", "healing: no more faults")
    for reign in reigns(run.samples):
        words = f"{reign.member} leads term {reign.term}"
        yield Entry(round(reign.start * NS_PER_S), Kind.LEADER, "cluster", "leader", words)


def _of_finding(found: Found) -> Entry:
    first = found.first
    return Entry(first.time, Kind.FINDING, first.who, "wrong", f"{first.level} {found.check}")


def _of_process(process: Process, tied: Mapping[Call, UnansweredWrite]) -> Iterator[Entry]:
    kinds = {"ok": Kind.CALL, "failed": Kind.FAILED, "fault": Kind.HIT}
    for call in process.calls:
        if stays_open(call):
            yield Entry(call.start, Kind.OPENED, process.name, "ok", call)
        style = style_of(call)
        write = tied.get(call)
        yield Entry(max(call.start, call.end), kinds[style], process.name, style, call, write)
        if write is not None and write.late_ns:
            yield Entry(write.time, Kind.LATE, process.name, "late", call, write)
    for line in process.output:
        kind = Kind.STDERR if line.stderr else Kind.STDOUT
        yield Entry(line.time, kind, process.name, "plain", line)
    for end in process.exits:
        kind, style = (Kind.FAILURE, "wrong") if end.failed else (Kind.EXIT, "exit")
        yield Entry(end.time, kind, process.name, style, end.text)


def _ends[T](items: Sequence[T], most: int) -> Sequence[T]:
    """Return the first and last items, `most` in all."""
    if len(items) <= most:
        return items
    return [*items[: most // 2], *items[len(items) - (most - most // 2) :]]


def _fair_share(sizes: Sequence[int], total: int) -> int:
    """Return the highest limit on each size that keeps their sum within `total`."""
    for number, size in enumerate(sorted(sizes)):
        share = total // (len(sizes) - number)
        if size > share:
            return share
        total -= size
    return max(sizes, default=0)


def _fold(entries: Sequence[Entry], most: int) -> str:
    """Return one row that counts the entries, and opens to show up to `most` of them."""
    kinds = Counter(entry.kind for entry in entries)
    methods = Counter(
        e.what.method for e in entries if e.kind is Kind.CALL and isinstance(e.what, Call)
    )
    counts = [count(kinds[kind], kind.value) for kind in Kind if kinds[kind]]
    if methods:
        names = [text(method, MAX_KEY) for method, _ in methods.most_common(3)]
        if len(methods) > 3:
            names.append("…")
        counts[0] += f" ({', '.join(names)})"
    names = list({entry.who for entry in entries})
    who = names[0] if len(names) == 1 else "several"
    cells = _cells(entries[0].time, who, ", ".join(counts))
    if not most:
        return f'<div class="row fold">{cells}</div>'
    rows = [_entry(entry) for entry in _ends(entries, most)]
    if omitted := len(entries) - len(rows):
        gap = _cells(None, "", f"… {count(omitted, 'entry', 'entries')} omitted …")
        rows.insert(most // 2, f'<div class="row fold">{gap}</div>')
    return f'<details><summary class="row fold">{cells}</summary>{"".join(rows)}</details>'


def _entry(entry: Entry, anchor: str = "") -> str:
    markup = text(entry.words, None if isinstance(entry.what, Call) else MAX_LINE)
    if isinstance(entry.what, Line):
        markup = f"<code>{markup}</code>"
    id_attr = f'id="{anchor}" ' if anchor else ""
    return f'<div {id_attr}class="row {entry.style}">{_cells(entry.time, entry.who, markup)}</div>'


def _cells(time: int | None, who: str, markup: str) -> str:
    when = "" if time is None else f"{time / NS_PER_S:.3f} s"
    return f"<span>{when}</span><span>{text(who, MAX_KEY)}</span><span>{markup}</span>"
