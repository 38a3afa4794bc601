"""Render the report of a test of the server: first the verdict, then the evidence."""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from jepsen.history import Op, Outcome, Record
from jepsen.report import counter_example, glossary, headline
from jepsen.report.circumstances import time_of
from jepsen.report.headline import MAY_FOLLOW, Similar
from jepsen.report.series import Interval, intervals, length_s
from jepsen.verdict import MAX_FINDINGS, Finding, Verdict, worst
from kvstore.cluster.recording.records import NS_PER_S, Fault, Sample, Validity
from kvstore.testing.report import page, svg
from kvstore.testing.report.page import text
from kvstore.testing.report.timeline import Timeline, caption, lane, scale
from kvstore.text.words import count

BARS: Final = 160
"""Intervals on the timeline."""
PLOT_HEIGHT: Final = 90
MAX_ERRORS: Final = 12
CHECKERS_OF: Final = {"register": ("linearizable", "revisions")}
"""Workload -> names of its checkers, where they differ from the workload's name."""


def render(
    records: Sequence[Record],
    verdicts: Sequence[Verdict],
    *,
    title: str,
    command: str,
    facts: Mapping[str, str],
    left_out: Mapping[str, str] | None = None,
    narrow: Callable[[Finding], str] = lambda finding: "",
) -> str:
    """Return the page.

    Args:
        command: the command that repeats the run.
        facts: name -> value: seed, versions, machine.
        left_out: fault -> why it could not be injected here.
        narrow: returns a shorter command that looks for a finding.
    """
    ops = [record for record in records if isinstance(record, Op)]
    faults = [record for record in records if isinstance(record, Fault)]
    samples = [record for record in records if isinstance(record, Sample)]
    groups = headline.fold(verdicts)
    validity = worst(verdicts)
    sections = {
        "Counter-example": _evidence(groups[0], narrow) if groups else "",
        "Timeline": _timeline(
            ops, faults, samples, groups, cut_short=any(v.found for v in verdicts)
        ),
        "Findings": "".join(_similar(group, faults, narrow) for group in groups),
        "Checks": _checks(verdicts),
        "Workloads": _workloads(ops, verdicts),
        "Errors": _errors(ops),
        "Faults": page.faults(faults, left_out or {}, glossary.fault),
        "Repeat this run": page.command(command) + page.facts(facts),
    }
    work = text(headline.all_tried(verdicts, records))
    tried = "" if validity is Validity.VALID else f"<p>Tried: {work}.</p>"
    if skipped := headline.skipped(records):
        tried += f"<p>{text(skipped)}</p>"
    sentence = headline.sentence(verdicts, records)
    return page.document(title, validity, sentence, [tried, *page.sections(sections)])


def _timeline(
    ops: Sequence[Op],
    faults: Sequence[Fault],
    samples: Sequence[Sample],
    groups: Sequence[Similar],
    *,
    cut_short: bool,
) -> str:
    length = max([length_s([*ops, *samples]), *(fault.end / NS_PER_S for fault in faults)])
    axis = Timeline(0, round(length * NS_PER_S))
    buckets = intervals(ops, length, BARS)
    findings = [finding for group in groups for finding in group.findings if finding.ops]
    times = [time_of(finding) or 0 for finding in findings]
    markers = [
        axis.bar("wrong", time, time, headline.explain(finding))
        for finding, time in zip(findings, times, strict=True)
    ]
    title = f"Findings (the first {MAX_FINDINGS} of each kind)" if cut_short else "Findings"
    lanes = [caption(title, {}), lane("wrong answers", "".join(markers))] if markers else []
    lanes += [*_throughput(buckets, length), *_latency(buckets)]
    example = groups[0].findings[0] if groups else None
    healing = max((max(fault.start, fault.end) for fault in faults), default=None)
    return axis.draw(
        lanes,
        faults,
        samples,
        glossary.fault,
        healing=healing,
        wrong=time_of(example) if example and example.ops else None,
    )


def _throughput(buckets: Sequence[Interval], length: float) -> list[str]:
    counts = {
        "ok": [interval.ok for interval in buckets],
        "failed": [interval.fail for interval in buckets],
        "unknown": [interval.info for interval in buckets],
    }
    peak = max(interval.ok + interval.fail + interval.info for interval in buckets)
    plot = svg.columns(counts, peak, PLOT_HEIGHT, least=1.5)
    markers = {f"{peak * len(buckets) / length:,.0f}": 6, "0": PLOT_HEIGHT - 6}
    title = "Operations per second"
    return [
        caption(title, {"ok": "succeeded", "failed": "failed", "unknown": "unknown outcome"}),
        lane(scale(markers), svg.drawing(title, PLOT_HEIGHT, plot)),
    ]


def _latency(buckets: Sequence[Interval]) -> list[str]:
    def y(seconds: float) -> float:
        """Return the y coordinate of a latency, on a log scale from 0.1 ms to 10 s."""
        return PLOT_HEIGHT * (1 - math.log10(min(max(seconds, 1e-4), 10))) / 5

    markers = {"1 ms": y(1e-3), "10 ms": y(1e-2), "100 ms": y(0.1), "1 s": y(1)}
    paths = [svg.lines("grid", ((0, 1, at) for at in markers.values()))]
    for style, share in (("faint", 0.99), ("plain", 0.5)):
        values = enumerate(interval.quantile(share) for interval in buckets)
        points = (((n + 0.5) / len(buckets), y(value)) for n, value in values if value is not None)
        paths.append(svg.dots(style, points))
    return [
        caption("Latency", {"plain": "median", "faint": "99th percentile"}),
        lane(scale(markers), svg.drawing("Latency", PLOT_HEIGHT, *paths)),
    ]


def _evidence(group: Similar, narrow: Callable[[Finding], str]) -> str:
    """Draw a group's first finding, with the command that looks for it unless it only follows."""
    drawing = counter_example.draw(group.findings[0])
    if group.may_follow or not (command := narrow(group.findings[0])):
        return drawing
    return f'{drawing}<p class="dim">narrow:</p>{page.command(command)}'


def _similar(group: Similar, faults: Sequence[Fault], narrow: Callable[[Finding], str]) -> str:
    independent = len(group.findings) - group.consequences
    mark = f' <span class="badge unknown">{MAY_FOLLOW}</span>'
    first, *others = (
        text(headline.explain(finding)) + (mark if position >= independent else "")
        for position, finding in enumerate(group.findings)
    )
    more = f" <small>and {len(others)} similar</small>" if others else ""
    items = "".join(f"<li>{other}" for other in others)
    return (
        f'<details class="finding"><summary><b>{text(group.checker)}</b>: {first}{more}</summary>'
        f'<p class="dim">{text(group.describe(faults))}</p>{_evidence(group, narrow)}'
        + (f'<ul class="dim">{items}</ul>' if items else "")
        + "</details>"
    )


def _badge(validity: Validity) -> str:
    return f'<span class="badge {validity}">{validity}</span>'


def _checks(verdicts: Sequence[Verdict]) -> str:
    order = (Validity.INVALID, Validity.UNKNOWN, Validity.VALID)
    rows = [
        (
            text(v.checker),
            _badge(v.validity),
            f"{v.checked:,}" if v.checked else "-",
            text(glossary.CHECKS.get(v.checker, "")) + f"<small>{text(v.summary)}</small>",
        )
        for v in sorted(verdicts, key=lambda v: order.index(v.validity))
    ]
    return page.table({"Check": "", "Verdict": "", "Checked": "n", "Passes if": "prose"}, rows)


def _workloads(ops: Sequence[Op], verdicts: Sequence[Verdict]) -> str:
    rows = []
    for workload in sorted({op.workload for op in ops}):
        own = [op for op in ops if op.workload == workload]
        outcomes = Counter(op.outcome for op in own)
        kinds = ", ".join(f"{n:,} {f}" for f, n in Counter(op.f for op in own).most_common())
        own_verdicts = [v for v in verdicts if v.checker in CHECKERS_OF.get(workload, (workload,))]
        badge = _badge(worst(own_verdicts)) if own_verdicts else ""
        rows.append((text(workload), badge, *(f"{outcomes[o]:,}" for o in Outcome), text(kinds)))
    numbers = {"OK": "n", "Failed": "n", "Unknown": "n"}
    table = page.table({"Workload": "", "Verdict": "", **numbers, "Operations": "prose"}, rows)
    return table and (
        '<p class="dim">A failed operation certainly had no effect. One with an unknown outcome'
        f" may have been applied. Both are expected under faults.</p>{table}"
    )


def _errors(ops: Sequence[Op]) -> str:
    groups: dict[str, Counter[str]] = defaultdict(Counter)
    for message, times in Counter(op.error for op in ops if op.error).items():
        groups[glossary.error(message)][glossary.bare(message)] += times
    ordered = sorted(groups.items(), key=lambda group: -group[1].total())
    rows = []
    for meaning, messages in ordered[:MAX_ERRORS]:
        commonest = messages.most_common(1)[0][0]
        example = "" if commonest == meaning else f"<small>{text(commonest)}</small>"
        rows.append((f"{messages.total():,}", text(meaning) + example))
    if rest := ordered[MAX_ERRORS:]:
        rows.append((f"{sum(m.total() for _, m in rest):,}", count(len(rest), "other kind")))
    return page.table({"Operations": "n", "What the client saw": "prose"}, rows)
