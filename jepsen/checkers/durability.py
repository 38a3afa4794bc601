"""Check that every acknowledged write is on every member at the end of a run (JEP-12).

After all faults are healed, the client `FINAL_READER` reads everything from each member in turn.
Every key of workload ``register`` must have its last acknowledged write or a later one; every
acknowledged element of ``set`` and ``append`` must be there. If a member did not answer, the
verdict is unknown.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

CHECKER: Final = "durability"
FINAL_READER: Final = -1
WORKLOADS: Final = ("register", "set", "append")


def check(ops: Iterable[Op]) -> Verdict:
    """Check the workloads that end with a final read of each member."""
    by_workload: dict[str, list[Op]] = defaultdict(list)
    for op in ops:
        if op.workload in WORKLOADS:
            by_workload[op.workload].append(op)
    findings = Findings()
    unread: set[str] = set()
    checked = 0
    for workload, own in by_workload.items():
        reads = [op for op in own if op.client == FINAL_READER]
        unread |= {
            f"{workload} on {op.member}" for op in reads if op.outcome is not Outcome.OK
        } or ({f"{workload} anywhere"} if not reads else set())
        ok_reads = [op for op in reads if op.outcome is Outcome.OK]
        checked += len(ok_reads)
        writes = [op for op in own if op.client != FINAL_READER and op.outcome is Outcome.OK]
        if workload == "register":
            findings += _check_registers(writes, ok_reads)
        else:
            findings += _check_elements(writes, ok_reads)
    note = f"not looked at: {', '.join(sorted(unread))}" if unread else ""
    if findings:
        return findings.verdict(CHECKER, checked, note)
    validity = Validity.UNKNOWN if unread or not checked else Validity.VALID
    return Verdict(CHECKER, validity, checked, note=note or ("" if checked else "no last look"))


def _check_registers(writes: Sequence[Op], reads: Sequence[Op]) -> Iterator[Finding]:
    last: dict[str, Op] = {}
    for op in writes:
        if op.f == "write" or (op.f == "cas" and op.result):
            newest = last.get(op.key)
            if newest is None or op.revision > newest.revision:
                last[op.key] = op
    for read in reads:
        write = last.get(read.key)
        if write is None:
            continue
        value, revision = read.result
        wrote = write.value if write.f == "write" else write.value[1]
        if revision < write.revision or (revision == write.revision and value != wrote):
            text = f"{read.key!r} ended as {value!r} (revision {revision}), although {wrote!r} was"
            text += f" acknowledged at revision {write.revision}"
            yield Finding("acknowledged write lost", text, [write, read])


def _check_elements(writes: Sequence[Op], reads: Sequence[Op]) -> Iterator[Finding]:
    """Check that the final reads show every acknowledged element of a set or of a key's list."""
    for read in reads:
        present = {key: set(elements) for key, elements in _lists_read(read)}
        for op in writes:
            for key, element in _added(op):
                if key in present and element not in present[key]:
                    text = f"{element!r} was added to {key or 'the set'} and is missing at the end"
                    yield Finding("acknowledged write lost", text, [op, read])


def _lists_read(read: Op) -> Iterator[tuple[str, list[Any]]]:
    if read.workload == "set":
        yield "", read.result
        return
    for f, key, found in read.result:
        if f == "r":
            yield key, found or []


def _added(op: Op) -> Iterator[tuple[str, Any]]:
    if op.f == "add":
        yield "", op.value
    elif op.f == "txn":
        for f, key, element in op.value:
            if f == "append":
                yield key, element
