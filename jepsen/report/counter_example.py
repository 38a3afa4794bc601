"""Draw the operations of a finding. Each has its own row, so labels cannot overlap."""

import json
from typing import Any, Final

from jepsen.checkers.durability import FINAL_READER
from jepsen.history import Op, Outcome
from jepsen.verdict import Finding
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.report.page import text
from kvstore.testing.report.timeline import Timeline
from kvstore.text.words import count, duration

MAX_OPS: Final = 40
"""Operations shown for a finding: the last ones, which include the wrong response."""
MAX_VALUE: Final = 120
_WATCH_WORKLOADS: Final = ("watch", "watchers", "kube")
"""Their watches have the format of `checkers.watch`. Other workloads have formats of their own."""
STYLES: Final = {Outcome.OK: "ok", Outcome.FAIL: "failed", Outcome.INFO: "unknown"}


def draw(finding: Finding) -> str:
    """Return the checker's message, and the operations as bars on a time axis of their own."""
    message = f'<p class="dim">{text(finding.kind)}: {text(finding.text)}</p>'
    ops = sorted(finding.ops[-MAX_OPS:], key=lambda op: op.start)
    if not ops:
        lines = "\n".join(map(text, finding.text.splitlines()))  # each line has its own limit
        return f"<pre>{lines}</pre>"
    axis = Timeline(ops[0].start, max(op.end for op in ops))
    rows = "".join(_row(op, axis, wrong=op is finding.wrong) for op in ops)
    omitted = len(finding.ops) - len(ops)
    note = f"{count(omitted, 'earlier operation')} omitted" if omitted else ""
    ends = (
        f'<div class="op ends dim"><div>{note}</div><div class="track">'
        f"<span>{axis.start / NS_PER_S:.3f} s</span>"
        f"<span>{duration(axis.end - axis.start)} later</span></div></div>"
    )
    return f'<div class="example" aria-label="counter-example">{rows}{ends}</div>{message}'


def _row(op: Op, axis: Timeline, *, wrong: bool) -> str:
    style = "wrong" if wrong else STYLES[op.outcome]
    who = "final read" if op.client == FINAL_READER else f"client {op.client}"
    where = [f"{who} on {op.member}" if op.member else who, f"took {duration(op.end - op.start)}"]
    where += [f"revision {op.revision}"] if op.revision else []
    badge = ' <span class="badge invalid">wrong answer</span>' if wrong else ""
    label = f"{text(_request(op))} → <b>{text(_response(op))}</b>{badge}"
    bar = axis.bar(style, op.start, op.end, f"{op.start / NS_PER_S:.6f}-{op.end / NS_PER_S:.6f} s")
    return (
        f'<div class="op {style}"><div>{label}<small>{text(", ".join(where))}</small></div>'
        f'<div class="track">{bar}</div></div>'
    )


def _is_watch(op: Op) -> bool:
    return op.workload in _WATCH_WORKLOADS and op.f in ("watch", "watch_cache")


def _request(op: Op) -> str:
    if op.workload == "register" and op.f == "cas":
        return f"change {op.key} from {_value(op.value[0])} to {_value(op.value[1])}"
    if _is_watch(op):
        return f"watch {op.key} from revision {op.value[0]}"
    words = [op.f, op.key or f"({op.workload})"]
    if op.value is not None:
        if op.f in ("write", "put"):
            words.append("=")
        words.append(_value(op.value))
    return " ".join(words)


def _response(op: Op) -> str:
    if _is_watch(op) and op.result is not None:
        revisions = [event[0] for _, events in op.result for event in events]
        span = f" of revisions {min(revisions)} to {max(revisions)}" if revisions else ""
        return count(len(revisions), "event") + span
    if op.outcome is not Outcome.OK:
        return STYLES[op.outcome] + (f" ({op.error})" if op.error else "")
    if op.workload == "register" and op.f == "read" and isinstance(op.result, list):
        return "no value" if op.result[0] is None else _value(op.result[0])
    if op.f == "cas":
        return "acknowledged" if op.result else "compare failed"
    return "acknowledged" if op.result is None else _value(op.result)


def _value(value: Any) -> str:
    encoded = json.dumps(value, ensure_ascii=False, default=repr)
    half = MAX_VALUE // 2
    return encoded if len(encoded) <= MAX_VALUE else f"{encoded[:half]} … {encoded[-half:]}"
