"""Check that no acknowledged element of a set is lost, and that money keeps its sum.

Workload ``set``: f ``add`` (value: a unique element), ``read`` (result: list of all elements).
Workload ``bank``: f ``transfer`` (value ``[from, to, amount]``), ``read`` (result: account ->
balance, for all accounts at one revision).
"""

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from jepsen.checkers.bank import TooManyChoices, lost_transfers
from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

SET: Final = "set"
BANK: Final = "bank"


def check_set(ops: Iterable[Op]) -> Verdict:
    """Check workload ``set``: every read shows all elements acknowledged before it began.

    An element that one read shows must be in all reads that begin later. Elements whose add
    certainly failed, or that nobody added, must never appear, and no element may appear twice: each
    is a key. All adds and reads must have one order that agrees with real time. Without a
    successful read the verdict is unknown.
    """
    checked_ops = [op for op in ops if op.workload == SET]
    adds = {_hashable(op.value): op for op in checked_ops if op.f == "add"}
    reads = [op for op in checked_ops if op.f == "read" and op.outcome is Outcome.OK]
    findings = Findings()
    if not reads:
        return Verdict(SET, Validity.UNKNOWN, len(checked_ops), note="no read succeeded")
    acked_adds = sorted(
        (op.end, element, op) for element, op in adds.items() if op.outcome is Outcome.OK
    )
    first_read_of: dict[Any, Op] = {}
    ended = sorted(reads, key=lambda op: op.end)
    position = 0
    for read in sorted(reads, key=lambda op: op.start):
        found = set(map(_hashable, read.result))
        if len(found) < len(read.result):
            repeated = [e for e, n in Counter(map(_hashable, read.result)).items() if n > 1]
            findings.append(Finding("duplicate element", f"{repeated[:3]} more than once", [read]))
        while position < len(ended) and ended[position].end < read.start:
            for element in map(_hashable, ended[position].result):
                first_read_of.setdefault(element, ended[position])
            position += 1
        for end, element, op in acked_adds:
            if end >= read.start:
                break
            if element not in found:
                text = f"a read lacks the added element {element!r}"
                findings.append(Finding("lost write", text, [op, read]))
        for element, earlier_read in first_read_of.items():
            if element not in found:
                text = f"a read lacks {element!r}, which an earlier one had"
                findings.append(Finding("lost write", text, [earlier_read, read]))
        for element in found:
            added = adds.get(element)
            if added is None:
                text = f"nobody added {element!r}"
                findings.append(Finding("value out of nowhere", text, [read]))
            elif added.outcome is Outcome.FAIL:
                text = f"adding {element!r} was refused"
                findings.append(Finding("failed write is there", text, [added, read]))
    if not findings:
        findings += _out_of_order(reads, adds)
    return findings.verdict(SET, len(checked_ops))


def _out_of_order(reads: list[Op], adds: dict[Any, Op]) -> list[Finding]:
    """Check the order that reads of a growing set imply.

    Each read shows everything that a smaller one shows, and an element was added between the last
    read without it and the first read with it. An operation with a later position in this order
    must not have ended before one with an earlier position began.
    """
    found = {id(read): frozenset(map(_hashable, read.result)) for read in reads}
    chain = sorted(reads, key=lambda read: len(found[id(read)]))
    ranked: list[tuple[int, Op]] = []
    placed: set[Any] = set()
    level = 0
    for position, read in enumerate(chain):
        elements = found[id(read)]
        before = chain[max(position - 1, 0)]
        if not found[id(before)] <= elements:
            text = "of two reads each shows what the other does not"
            return [Finding("reads in no order", text, [before, read])]
        if found[id(before)] != elements:
            level = 2 * position
        ranked += [(level, adds[element]) for element in elements - placed]
        ranked.append((level + 1, read))
        placed |= elements
    last = 2 * len(chain)
    ranked += [
        (last, op)
        for element, op in adds.items()
        if element not in placed and op.outcome is Outcome.OK
    ]
    return _real_time_violations(ranked)


def _real_time_violations(ranked: list[tuple[int, Op]]) -> list[Finding]:
    """Find operations that ended before another began, but come later in the order."""
    findings: list[Finding] = []
    ends = sorted(
        (rank for rank in ranked if rank[1].outcome is Outcome.OK), key=lambda p: p[1].end
    )
    position = 0
    latest: tuple[int, Op] | None = None
    for rank, op in sorted(ranked, key=lambda p: p[1].start):
        while position < len(ends) and ends[position][1].end < op.start:
            if latest is None or ends[position][0] > latest[0]:
                latest = ends[position]
            position += 1
        if latest is not None and latest[0] > rank:
            text = f"{latest[1].f} {latest[1].value} ended before {op.f} {op.value} began, and"
            text += " the reads say that it came later"
            findings.append(Finding("against real time", text, [latest[1], op]))
    return findings


def check_bank(ops: Iterable[Op], *, total: int | None = None) -> Verdict:
    """Check workload ``bank``: every read has the same sum, and no account is below zero. Between
    two reads, balances change by exactly the transfers made (`checkers.bank`).

    Args:
        total: the expected sum; by default, the first read's sum.
    """
    checked_ops = [op for op in ops if op.workload == BANK]
    reads = [op for op in checked_ops if op.f == "read" and op.outcome is Outcome.OK]
    if not reads:
        return Verdict(BANK, Validity.UNKNOWN, len(checked_ops), note="no read succeeded")
    reads.sort(key=lambda op: op.start)
    expected = sum(reads[0].result.values()) if total is None else total
    findings = Findings()
    for read in reads:
        found = sum(read.result.values())
        if found != expected:
            text = f"the sum is {found}, not {expected}"
            findings.append(Finding("half a transaction", text, [read]))
        overdrawn = {name: balance for name, balance in read.result.items() if balance < 0}
        if overdrawn:
            findings.append(Finding("guard ignored", f"below zero: {overdrawn}", [read]))
    if not findings:
        try:
            findings += lost_transfers(checked_ops)
        except TooManyChoices:
            note = "too many transfers ended unknown to check that none is lost"
            return Verdict(BANK, Validity.UNKNOWN, len(checked_ops), note=note)
    return findings.verdict(BANK, len(checked_ops))


def _hashable(value: Any) -> Any:
    return tuple(map(_hashable, value)) if isinstance(value, list) else value
