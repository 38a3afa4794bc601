"""Check that leases neither end early nor come back, and that locks fence by revision.

Workloads ``lease`` and ``keepalive``, key: the lease's id. f ``grant`` and ``renew`` (value:
requested TTL in seconds, result: granted TTL, 0 if the lease is gone), ``revoke``, and ``look``
(result: whether the lease's key exists).

Workload ``lock``, key: the lock's name. f ``acquire`` (result: ``[owner key, create revision]``),
``release``, and ``guarded_write`` (value: the create revision of the client's own key, result:
whether the guard let it write), with the revision of the response.

Locks do not exclude a holder that was paused for longer than its TTL (CON-14), so overlapping
holders are noted but never invalid. The promise is that transactions guarded by the lock's key lose
no update.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from itertools import accumulate
from typing import Final

from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

LEASE: Final = "lease"
KEEPALIVE: Final = "keepalive"
LOCK: Final = "lock"
NS_PER_S: Final = 1_000_000_000


def check_leases(ops: Iterable[Op], workload: str = LEASE) -> Verdict:
    """Check workload ``lease`` or ``keepalive`` (LSE-11, LSE-20, JEP-09).

    An acknowledged grant or renewal lasts at least its TTL from the moment it was sent, even if the
    leader changes. It may last longer.
    """
    checked_ops = [op for op in ops if op.workload == workload]
    by_lease: dict[str, list[Op]] = defaultdict(list)
    for op in checked_ops:
        by_lease[op.key].append(op)
    findings = Findings()
    reads = 0
    for lease in by_lease.values():
        lease.sort(key=lambda op: op.start)
        reads += sum(op.f == "look" for op in lease)
        _check_lease(lease, findings)
    if not reads:
        return Verdict(workload, Validity.UNKNOWN, len(checked_ops), note="nobody looked")
    return findings.verdict(workload, len(checked_ops))


def _check_lease(ops: list[Op], findings: Findings) -> None:
    revoked_at = min(
        (op.start for op in ops if op.f == "revoke" and op.outcome is not Outcome.FAIL),
        default=None,
    )
    renewals = [
        op
        for op in ops
        if op.f in ("grant", "renew") and op.outcome is Outcome.OK and op.result > 0
    ]
    renewals.sort(key=lambda op: op.end)
    longest = list(accumulate(renewals, _longer))
    gone = [
        op
        for op in ops
        if op.outcome is Outcome.OK
        and ((op.f == "look" and op.result is False) or (op.f == "renew" and op.result == 0))
    ]
    for absence in gone:
        if revoked_at is not None and revoked_at <= absence.end:
            continue
        if position := bisect_left(renewals, absence.start, key=lambda op: op.end):
            hold = longest[position - 1]
            if (early_s := (_promised_until(hold) - absence.end) / NS_PER_S) > 0:
                text = f"lease {hold.key} was gone {early_s:.3f} s before its time"
                findings.append(Finding("lease ended early", text, [hold, absence]))
    gone += [op for op in ops if op.f == "revoke" and op.outcome is Outcome.OK]
    first_gone = min(gone, key=lambda op: op.end, default=None)
    if first_gone is None:
        return
    for op in ops:
        if op.start <= first_gone.end or op.outcome is not Outcome.OK:
            continue
        if (op.f == "renew" and op.result > 0) or (op.f == "look" and op.result is True):
            text = f"lease {op.key} was gone, and lives again"
            findings.append(Finding("lease revived", text, [first_gone, op]))


def _longer(one: Op, other: Op) -> Op:
    return max(one, other, key=_promised_until)


def _promised_until(hold: Op) -> int:
    return int(hold.start + hold.result * NS_PER_S)


def check_locks(ops: Iterable[Op]) -> Verdict:
    """Check workload ``lock``: the guard lets only the holder of the newest key write.

    Ordered by revision, guarded writes must have create revisions that never decrease. A smaller
    one means that a write passed after its key was gone.
    """
    checked_ops = [op for op in ops if op.workload == LOCK]
    findings = Findings()
    notes = []
    by_lock: dict[str, list[Op]] = defaultdict(list)
    for op in checked_ops:
        by_lock[op.key].append(op)
    writes = 0
    for name, lock in sorted(by_lock.items()):
        accepted = sorted(
            (op for op in lock if op.f == "guarded_write" and _succeeded(op)),
            key=lambda op: op.revision,
        )
        writes += len(accepted)
        newest: Op | None = None
        for op in accepted:
            if newest is not None and op.value < newest.value:
                text = f"a write under key {op.value} of {name!r}, after one under {newest.value}"
                findings.append(Finding("guard ignored", text, [newest, op]))
            if newest is None or op.value > newest.value:
                newest = op
        overlapping = _overlapping_holders(lock)
        if overlapping:
            notes.append(f"{name}: {overlapping} times a client did not know yet that it was lost")
    if not writes:
        return Verdict(LOCK, Validity.UNKNOWN, len(checked_ops), note="no guarded write succeeded")
    verdict = findings.verdict(LOCK, len(checked_ops))
    verdict.note = "; ".join(notes)
    return verdict


def _succeeded(op: Op) -> bool:
    return op.outcome is Outcome.OK and op.result is True


def _overlapping_holders(ops: list[Op]) -> int:
    """Count how often a client acquired the lock before the previous holder asked to release it."""
    held: dict[int, tuple[int, int]] = {}
    intervals = []
    for op in sorted(ops, key=lambda o: o.start):
        if op.f == "acquire" and op.outcome is Outcome.OK:
            held[op.client] = (op.end, op.client)
        elif op.f == "release" and op.client in held:
            intervals.append((held.pop(op.client)[0], op.start))
    intervals.sort()
    overlaps = 0
    busy_until = -1
    for start, end in intervals:
        if start < busy_until:
            overlaps += 1
        busy_until = max(busy_until, end)
    return overlaps
