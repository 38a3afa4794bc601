"""Judge the records of a run: each workload, all operations together, and the run itself.

Everything here works on the history alone, so a history file can be checked again
(`jepsen.cli.check`).
"""

from collections import Counter
from collections.abc import Sequence

from jepsen.checkers import calls, durability, monotonic, terms
from jepsen.history import Op, Outcome, Record
from jepsen.verdict import Verdict
from jepsen.workloads import Workload
from kvstore.cluster.recording.records import Fault, Validity

MAX_MISSED_SHARE = 0.1
"""Share of the kinds of injected faults that may have had no effect."""


def judge(records: Sequence[Record], workloads: Sequence[Workload]) -> list[Verdict]:
    """Run every checker that needs only the history, and return the verdicts."""
    ops = [record for record in records if isinstance(record, Op)]
    verdicts = [worth(records, workloads), monotonic.check(ops)]
    if (of_calls := calls.check_calls(records)).checked:  # a run without workloads has none
        verdicts.append(of_calls)
    if (of_terms := terms.check(records)).checked:  # not every server reports its terms
        verdicts.append(of_terms)
    if any(workload.name in durability.WORKLOADS for workload in workloads):
        verdicts.append(durability.check(ops))
    for workload in workloads:
        verdicts += workload.judge(ops)
    return verdicts


def worth(records: Sequence[Record], workloads: Sequence[Workload]) -> Verdict:
    """Check whether the run proved anything: operations succeeded, and faults had an effect."""
    ops = [record for record in records if isinstance(record, Op)]
    idle = idle_workloads(ops, workloads)
    faults = [record for record in records if isinstance(record, Fault)]
    effects = Counter[str]()
    injections = Counter(fault.name for fault in faults)
    for fault in faults:
        effects[fault.name] += fault.effect
    missed = sorted({fault.name for fault in faults if not effects[fault.name]})
    doubts = []
    if idle:
        doubts.append(f"too few operations succeeded: {', '.join(idle)}")
    if missed:
        doubts.append(f"faults without any effect: {', '.join(missed)}")
    note = "; ".join(doubts)
    # Tolerate a miss if the kind was injected only once, or is known to miss on some machines.
    must_hit = {fault.name for fault in faults if injections[fault.name] > 1 and not fault.may_miss}
    too_many_missed = not must_hit.isdisjoint(missed) or len(missed) > MAX_MISSED_SHARE * len(
        injections
    )
    validity = Validity.UNKNOWN if idle or too_many_missed else Validity.VALID
    return Verdict("worth", validity, sum(op.outcome is Outcome.OK for op in ops), note=note)


def idle_workloads(ops: Sequence[Op], workloads: Sequence[Workload]) -> list[str]:
    """Return the names of the workloads in which too few operations succeeded."""
    ok_counts = Counter(op.workload for op in ops if op.outcome is Outcome.OK)
    return [workload.name for workload in workloads if ok_counts[workload.name] < workload.min_ops]
