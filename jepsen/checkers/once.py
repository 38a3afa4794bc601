"""Check that every put is applied once: the version of a key counts its puts.

Workload ``burst``: f ``put`` (value: its length), ``read`` (result: key -> [version, mod_revision]
for all keys, linearizable). So large values need neither be read nor be part of the history.

A key's version must be at least the number of puts acknowledged before the read began. It may
exceed that by at most the number of puts that were still running or got no response. If there are
none of these, the key must have the revision of the last acknowledged put: a later revision is an
older put that was applied again.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

CHECKER: Final = "burst"


def check(ops: Iterable[Op]) -> Verdict:
    """Check workload ``burst``. Without a successful read the verdict is unknown."""
    checked_ops = [op for op in ops if op.workload == CHECKER]
    reads = [op for op in checked_ops if op.f == "read" and op.outcome is Outcome.OK]
    if not reads:
        return Verdict(CHECKER, Validity.UNKNOWN, len(checked_ops), note="no read succeeded")
    puts: dict[str, list[Op]] = defaultdict(list)
    for op in checked_ops:
        if op.f == "put" and op.outcome is not Outcome.FAIL:
            puts[op.key].append(op)
    findings = Findings()
    for key in sorted(puts.keys() | {key for read in reads for key in read.result}):
        found = (finding for read in reads for finding in _check_key(key, puts.get(key, ()), read))
        findings += islice(found, 1)  # later reads would repeat the finding
    return findings.verdict(CHECKER, len(checked_ops))


def _check_key(key: str, puts: Sequence[Op], read: Op) -> Iterator[Finding]:
    version, revision = read.result.get(key, (0, 0))
    acked: list[Op] = []
    pending = 0
    for op in puts:
        if op.outcome is Outcome.OK and op.end < read.start:
            acked.append(op)
        elif op.start < read.end:
            pending += 1
    last = max(acked, key=lambda op: op.revision, default=None)
    evidence = [read] if last is None else [last, read]
    if version < len(acked) or (last is not None and revision < last.revision):
        text = f"{key!r} has version {version} of {revision}, after {len(acked)} acknowledged puts"
        yield Finding("lost write", text, evidence)
    elif version > len(acked) + pending:
        text = f"{key!r} has version {version}, after {len(acked)} puts and {pending} open ones"
        yield Finding("written twice", text, evidence)
    elif last is not None and not pending and revision != last.revision:
        text = f"{key!r} was put last at {last.revision}, and is of {revision}"
        yield Finding("older value came again", text, evidence)
