"""Check that revisions never go back, for a client on one member or in real time (GEN-04, GEN-05).

Takes all workloads together. Every response with a header revision counts, whatever the request and
the outcome: the member was at that revision at some moment between start and end. Members are
identified by address, so the check spans their restarts.
"""

from collections.abc import Iterable
from typing import Final

from jepsen.checkers.revisions import real_time
from jepsen.history import Op
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

CHECKER: Final = "monotonic"


def check(ops: Iterable[Op]) -> Verdict:
    checked_ops = sorted((op for op in ops if op.revision > 0), key=lambda op: op.start)
    findings = Findings()
    newest: dict[tuple[int, str], Op] = {}
    for op in checked_ops:
        before = newest.get((op.client, op.member))
        if before is None or (op.start > before.end and op.revision >= before.revision):
            newest[op.client, op.member] = op
        elif op.start > before.end:
            text = f"client {op.client} was answered {op.revision} by {op.member}, after"
            findings.append(
                Finding("revision went back", f"{text} {before.revision}", [before, op])
            )
    findings += real_time(checked_ops, lambda op: False)
    if not checked_ops:
        return Verdict(CHECKER, Validity.UNKNOWN, note="no answer had a revision")
    return findings.verdict(CHECKER, len(checked_ops))
