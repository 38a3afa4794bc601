"""Place a finding in its run: its time, the faults before it, and the workloads that show it."""

from collections.abc import Sequence
from typing import Final

from jepsen.history import Op, Record
from jepsen.verdict import Finding
from kvstore.cluster.recording.records import NS_PER_S, Fault

RECENT_NS: Final = 5 * NS_PER_S
"""How long a fault's effect may take to show: more than an election and a lease's TTL together."""


def time_of(finding: Finding) -> int | None:
    if finding.time is not None:
        return finding.time
    return finding.wrong.end if finding.wrong else max((op.end for op in finding.ops), default=None)


def faults_before(finding: Finding, records: Sequence[Record]) -> list[Fault]:
    """Return the faults that were in force shortly before a finding, or else the last round's."""
    time = time_of(finding) or 0
    begun = [each for each in records if isinstance(each, Fault) and each.start <= time]
    if finding.since is not None:
        return [fault for fault in begun if fault.end >= finding.since]
    earliest = min(time - RECENT_NS, max((fault.start for fault in begun), default=0))
    return [fault for fault in begun if fault.end >= earliest]


def workloads_of(finding: Finding, records: Sequence[Record]) -> list[str]:
    """Return the workloads of a finding's operations, or those that ran while its damage arose."""
    ops = finding.ops
    if finding.since is not None and finding.time is not None:
        period = range(finding.since, finding.time)
        ops = [each for each in records if isinstance(each, Op) and each.start in period]
    return sorted({op.workload for op in ops})


def describe(finding: Finding, records: Sequence[Record]) -> str:
    """Return a phrase such as "at 9.0 s, after kill m1 (7.5 s)"; "" if the time is unknown."""
    if (time := time_of(finding)) is None:
        return ""
    faults = [
        " ".join([fault.name, *fault.targets, f"({fault.start / NS_PER_S:.1f} s)"])
        for fault in faults_before(finding, records)
    ]
    cause = f"after {', '.join(faults)}" if faults else "without a fault"
    if finding.since is not None:
        return f"between {finding.since / NS_PER_S:.1f} s and {time / NS_PER_S:.1f} s, {cause}"
    return f"at {time / NS_PER_S:.1f} s, {cause}"
