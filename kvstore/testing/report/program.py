"""Render the report on a program, for chaos and for the simulation."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import chain, cycle
from typing import Final

from kvstore.cluster.recording.key_history import KeyHistory
from kvstore.cluster.recording.records import NS_PER_S, Validity
from kvstore.cluster.recording.run import Process, Recording
from kvstore.cluster.recording.unanswered import UnansweredWrite
from kvstore.testing.checks.finding import Found, Level
from kvstore.testing.report import (
    cause_lanes,
    coverage,
    key_tables,
    page,
    svg,
    tenures,
    unanswered_writes,
)
from kvstore.testing.report.page import text
from kvstore.testing.report.program_log import Log, stays_open, style_of
from kvstore.testing.report.program_run import ProgramRun, Shrunk, by_anchor
from kvstore.testing.report.timeline import Timeline, caption, lane
from kvstore.text.words import count

BARS: Final = 200
"""The number of intervals into which the timeline groups calls."""
MAX_LANES: Final = 24
"""The most processes on the timeline. If there are more, failed processes come first."""
MAX_WRITES: Final = 40
"""The most writes without a response that the report lists."""
CALLS_HEIGHT: Final = 26
STREAM_ROWS: Final = (9, 5, 13)
"""The vertical offsets, in pixels, through which the streams of a lane cycle."""
_KEY: Final = {
    "ok": "call succeeded",
    "failed": "call failed",
    "fault": "call hit by a fault",
    "plain": "output",
    "exit": "exit",
}


def render(run: ProgramRun) -> str:
    """Return the page. Its size does not grow with the number of calls and lines."""
    recording = run.recording
    history = KeyHistory(recording.processes, recording.changes)
    keys = [*(key for each in run.found for key in each.first.keys), *run.keys]
    writes, others = unanswered_writes.choose(history.unanswered, keys, MAX_WRITES)
    log = Log(recording, history, run.found, writes)
    sections = {
        "Findings": "".join(_found(*each, log) for each in by_anchor(run.found).items()),
        "Coverage": coverage.render(run.coverage) if run.coverage else "",
        "Timeline": _timeline(run, history, log, keys, writes),
        "Writes without an answer": _unanswered(writes, others, log),
        "Before the first failure": log.before_failure(),
        "Keys": key_tables.render(
            history, [each.first for each in run.found], shows_values=run.shows_values
        ),
        "Log": log.whole(),
        "Fewest faults that fail": _shrunk(run.shrunk) if run.shrunk else "",
        "Repeat this run": page.command(run.repeat),
        "Faults": page.faults(recording.faults, run.left_out, run.explain),
        "Facts": page.facts({"program": run.program, **run.facts}),
    }
    notes = [f"<p>{purpose}:</p>{page.command(each)}" for purpose, each in run.choices.items()]
    notes += [f"<p>{text(note)}</p>" for note in run.notes]
    parts = [*notes, f'<p class="dim">{_totals(recording)}</p>', *page.sections(sections)]
    title = f"Chaos: {run.program}"
    return page.document(title, run.validity, run.sentence, parts, caveat=_caveat(run))


def _caveat(run: ProgramRun) -> str:
    """Return a summary of the warnings if the run is valid despite them, or else ""."""
    if run.validity is not Validity.VALID or not run.found:
        return ""
    names = ", ".join(found.check for found in run.found)
    return f"The checks found {count(len(run.found), 'warning')} ({names})."


def _unanswered(
    writes: Sequence[UnansweredWrite], others: Sequence[UnansweredWrite], log: Log
) -> str:
    if not writes:
        return ""
    meaning = "<p>These writes were applied, although their callers got an error or gave up.</p>"
    rest = f'<p class="dim">{unanswered_writes.left_out(others)}</p>' if others else ""
    return meaning + log.links({write.call for write in writes}) + rest


def _found(anchor: str, found: Found, log: Log) -> str:
    level = found.first.level
    style = "invalid" if level is Level.ERROR else "unknown"
    sentences = str(found).partition(": ")[2]
    advice = re.sub(r"`(.*?)`", r"<code>\1</code>", text(found.advice))
    return (
        f'<div class="finding" id="{anchor}"><p><span class="badge {style}">{level}</span>'
        f" <b>{found.check}</b> {text(sentences)}</p>{log.links(found.first.calls)}"
        f'<p class="dim">{advice}</p></div>'
    )


def _totals(run: Recording) -> str:
    hits = [fault.name for fault in run.faults if fault.effect]
    faults = f"{count(len(hits), 'fault')} of {count(len(set(hits)), 'kind')}"
    faults = faults if hits else "No fault took effect"
    if missed := len(run.faults) - len(hits):
        more = " more" if hits else ""
        faults += f"; {missed}{more} had nothing to hit"
    styles = Counter(style_of(call) for process in run.processes for call in process.calls)
    calls = "No calls were recorded"
    if styles:
        words = {"ok": "succeeded", "failed": "failed", "fault": "hit by a fault"}
        parts = ", ".join(f"{styles[style]:,} {words[style]}" for style in words if styles[style])
        calls = f"{count(styles.total(), 'call')}: {parts}"
        if own := next((p.calls for p in run.processes if p.name == "kube-apiserver"), None):
            calls += f"; kube-apiserver made {len(own):,} of them"
    lines = count(sum(len(process.output) for process in run.processes), "line")
    return f"{faults}. {calls}. {lines} of output."


def _timeline(
    report: ProgramRun,
    history: KeyHistory,
    log: Log,
    keys: Sequence[bytes],
    writes: Sequence[UnansweredWrite],
) -> str:
    run = report.recording
    failure = log.failure.time if log.failure else None
    causes = [*(f.first.time for f in report.found), *(w.time for w in history.unanswered)]
    axis = Timeline(0, max(chain(_times(run), causes)))
    processes = list(run.processes)
    if omitted := processes[MAX_LANES:]:
        processes.sort(key=lambda process: not any(end.failed for end in process.exits))
    lanes = [
        *cause_lanes.findings(report.found, axis),
        *cause_lanes.locks(tenures.of_run(run, history, keys), axis),
        *cause_lanes.writes(history.unanswered, {log.anchor(w): w for w in writes}, axis),
        caption("Program", _KEY | ({} if failure is None else {"wrong": "process failed"})),
    ]
    drawn = ("".join(_lanes(process, axis)) for process in processes[:MAX_LANES])
    lanes += [f'<div class="process">{own}</div>' for own in drawn]
    if omitted:
        lanes.append(caption(f"{count(len(omitted), 'process', 'processes')} not drawn", {}))
    lines = [(cause_lanes.STYLES[each.first.level], each.first.time) for each in report.found]
    return axis.draw(
        lanes,
        run.faults,
        run.samples,
        report.explain,
        healing=run.healing,
        wrong=failure,
        findings=lines,
    )


def _times(run: Recording) -> Iterator[int]:
    yield from (NS_PER_S, run.healing or 0)
    yield from (max(fault.start, fault.end) for fault in run.faults)
    yield from (sample.time for sample in run.samples)
    for process in run.processes:
        yield from (max(call.start, call.end) for call in process.calls)
        yield from (line.time for line in process.output)
        yield from (end.time for end in process.exits)


def _lanes(process: Process, axis: Timeline) -> Iterator[str]:
    def interval(time: int) -> int:
        return min(BARS - 1, int(axis.share(time) * BARS))

    calls = {style: [0] * BARS for style in ("ok", "failed", "fault")}
    streams: list[tuple[float, float, float]] = []
    ends: dict[str, list[tuple[float, float]]] = {style: [] for style in calls}
    rows = cycle(STREAM_ROWS)
    for call in process.calls:
        if stays_open(call):
            left = interval(call.start) / BARS
            right = (interval(call.end) + 1) / BARS
            y = next(rows)
            streams.append((left, right, y))
            ends[style_of(call)].append((right, y))
        else:
            calls[style_of(call)][interval(call.start)] += 1
    name = f"<b>{text(process.name, 40)}</b>"
    peak = max(map(sum, zip(*calls.values(), strict=True)))
    if peak:
        plot = svg.columns(calls, peak, CALLS_HEIGHT, least=8)
        yield lane(f"{name} calls", svg.drawing("calls", CALLS_HEIGHT, plot))
        name = ""
    if streams:
        paths = [svg.lines("lines ok", streams)]
        paths += [svg.dots(f"large {style}", ends[style]) for style in ("failed", "fault")]
        yield lane(f"{name} streams", svg.drawing("streams", 17, *paths))
        name = ""
    printed = {interval(line.time) for line in process.output}
    ticks = svg.dots("plain", (((n + 0.5) / BARS, 9) for n in sorted(printed)))
    exits = {(end.failed, interval(end.time)): end for end in reversed(process.exits)}
    marks = [
        axis.bar(
            "wrong" if end.failed else "exit", end.time, end.time, f"{process.name} {end.text}"
        )
        for _, end in sorted(exits.items())
    ]
    yield lane(f"{name} output", svg.drawing("output", 17, ticks) + "".join(marks))


def _shrunk(shrunk: Shrunk) -> str:
    how_often = f"{shrunk.failures} of {count(shrunk.runs, 'run')}"
    items = "".join(f"<li>{text(fault)}" for fault in shrunk.faults)
    which = f"With only {count(len(shrunk.faults), 'fault')}" if items else "Without any fault"
    listed = f"<ol>{items}</ol>" if items else ""
    return (
        f"<p>{which}, the program failed in {how_often}.</p>{listed}{page.command(shrunk.command)}"
    )
