"""Check watches of every form: what they showed, and how they ended (WCH-10..15, 43, 48).

Workload ``watchers``. It records the same operations as `checkers.watch`, with one ``watch`` for
each watch of a stream. No watch resumes another. Rules, in addition to those for events:

    created     only a watch from a negative revision is refused, and kvstore always refuses it
    cancelled   a watch ends only at its client's request, or with a compact revision that somebody
                requested and that is above the revision which the watch needed next
    live        a watch that is open at the end reaches the last write
"""

from collections.abc import Iterable, Iterator
from typing import Final

from jepsen.checkers import watch
from jepsen.checkers.compactions import Compaction, Compactions
from jepsen.history import Op
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

CHECKER: Final = "watchers"


def check(ops: Iterable[Op], *, compactions: Iterable[Compaction]) -> Verdict:
    checked_ops = [op for op in ops if op.workload == CHECKER]
    watches = [op for op in checked_ops if op.f == "watch"]
    writes = [op for op in checked_ops if op.f in ("put", "delete")]
    findings = Findings()
    requested = Compactions(compactions)
    findings += watch.check_addressed(checked_ops)
    reference = watch.collect([*writes, *watches], findings)
    watch.check_sources([*writes, *watches], findings)
    for op in watches:
        details = watch.details_of(op)
        if op.value[0] >= 0:
            watch.Watcher(op, reference, findings, requested).check()
            findings += _check_end(op, details, requested)
        elif details.is_kvstore and details.refusal is None:
            text = f"a watch from revision {op.value[0]} was created"
            findings.append(Finding("negative revision accepted", text, [op]))
    if not findings and not any(op.result for op in watches):
        return Verdict(CHECKER, Validity.UNKNOWN, len(checked_ops), note="no watch showed anything")
    return findings.verdict(CHECKER, len(checked_ops))


def _check_end(op: Op, details: watch.Details, compactions: Compactions) -> Iterator[Finding]:
    compacted = details.compact_revision
    needed = _next_revision(op, details)
    if details.refusal is not None:
        yield Finding("watch refused", details.refusal or "the server gave no reason", [op])
    elif compacted:
        text = f"a watch was cancelled with compact revision {compacted}"
        if not compactions.possible(compacted, op.end):
            yield Finding("compaction out of nowhere", f"{text}, which nobody requested", [op])
        elif compacted <= needed:
            text += f", but it needed nothing before {needed}"
            yield Finding("watch cancelled needlessly", text, [op])
    elif compacted is not None and details.cancel_sent is None:
        text = "neither its client nor a compaction ended the watch"
        yield Finding("watch cancelled without cause", text, [op])
    elif details.awaited:
        text = f"an open watch was never shown the last write, of revision {details.awaited}"
        yield Finding("slow watch fell silent" if details.slow else "watch fell silent", text, [op])


def _next_revision(op: Op, details: watch.Details) -> int:
    """Return the lowest revision that the server could think the watch still needed."""
    reached = [op.value[0] - 1, *(events[-1][0] for _, events in op.result if events)]
    if details.is_kvstore:  # in etcd, progress notifications do not advance a watch
        reached += [header for header, events in op.result if not events]
        reached.append(0 if op.value[0] else details.created)
    return int(max(reached)) + 1
