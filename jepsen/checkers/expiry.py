"""Check that a lease that nobody renews ends neither early nor late (LSE-20).

Workload ``expiry``, key: the lease's id. f ``abandon`` grants a lease and renews it for the last
time (result: ``[granted TTL, Raft term]``). f ``probe`` is a write that also reads the lease's key
(result: ``[whether the key exists, Raft term]``). A probe enters the log after every revocation
that was proposed before it began, so the verdict does not depend on how long applying takes.

A new leader restarts all TTLs, so in a later term only the number of probes proves a lease late.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from jepsen.checkers.leases import NS_PER_S
from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

EXPIRY: Final = "expiry"
TTL_S: Final = 2
"""The default minimum TTL. A cluster with a higher minimum gets proportionally more time."""
PROBE_S: Final = 0.2
"""Pause before each probe."""
LATE_S: Final = 1.0
"""Time after the TTL within which the leader must propose the revocation."""
STEADY_S: Final = 0.5
"""Longest normal gap between acknowledged probes. More may hide a stall or a failed transfer."""
LATE_PROBES: Final = 25
"""After a longer gap, the number of overdue probes that proves a lease late. It covers the
extension after a stall and the retry of a lost revocation."""
TERM_PROBES: Final = 2 * LATE_PROBES
"""The number of probes that proves a lease late in a later term, which restarts the TTL."""


def check_expiry(ops: Iterable[Op]) -> Verdict:
    checked_ops = [op for op in ops if op.workload == EXPIRY and op.outcome is Outcome.OK]
    probes: dict[str, list[Op]] = defaultdict(list)
    for op in sorted(checked_ops, key=lambda op: op.start):
        if op.f == "probe":
            probes[op.key].append(op)
    if not probes:
        return Verdict(EXPIRY, Validity.UNKNOWN, len(checked_ops), note="no probe succeeded")
    findings = Findings()
    for op in checked_ops:
        if op.f == "abandon" and (finding := _check(op, probes[op.key])):
            findings.append(finding)
    return findings.verdict(EXPIRY, len(checked_ops))


def _check(abandon: Op, probes: Sequence[Op]) -> Finding | None:
    ttl, term = abandon.result
    scale = ttl / TTL_S
    steady = True
    overdue_probes = 0
    previous = abandon
    probes_by_term = Counter[int]()
    for probe in probes:
        exists, probe_term = probe.result
        early_s = ttl - (probe.end - abandon.start) / NS_PER_S
        if not exists and early_s > 0:
            text = f"lease {probe.key} was gone {early_s:.3f} s before its time"
            return Finding("lease ended early", text, [abandon, probe])
        late_s = (probe.start - abandon.end) / NS_PER_S - ttl
        steady = steady and probe.end - previous.end <= STEADY_S * NS_PER_S
        if late_s > 0:
            overdue_probes += 1
        late = late_s > scale * LATE_S if steady else overdue_probes > scale * LATE_PROBES
        probes_by_term[probe_term] += 1
        if probe_term != term:
            late = probes_by_term[probe_term] > scale * TERM_PROBES
        if exists and late:
            text = f"lease {probe.key} was not revoked {late_s:.3f} s after its time"
            return Finding("lease ended late", text, [abandon, probe])
        previous = probe
    return None
