"""Checks after a run that need more than the history: members' hashes and logs."""

from __future__ import annotations

import re
from collections.abc import Sequence

from jepsen.chaos.client import Connection, Failed
from jepsen.chaos.faults import Done
from jepsen.verdict import Finding, Verdict
from kvstore.testing import Cluster
from kvstore.testing.recording.records import Validity

_CRASH = re.compile(
    rb"Traceback \(most recent call last\)|\"level\":\"(?:fatal|critical|panic)\""
    rb"|^panic: .*|^fatal error: .*",  # printed by Go programs
    re.MULTILINE,
)


async def compare_hashes(connections: Sequence[Connection]) -> Verdict:
    """Check that members at the same revision and compaction have the same hash (JEP-11)."""
    try:
        revision = (await connections[0].call("range", key=b"health")).header.revision
        for connection in connections:  # makes each member apply everything up to here
            await connection.call("range", key=b"health", timeout_s=30.0)
        answers = [
            await connection.call("hash_kv", revision=revision, timeout_s=60.0)
            for connection in connections
        ]
    except Failed as failure:
        return Verdict("hashes", Validity.UNKNOWN, note=str(failure))
    hashes = {(a.hash, a.compact_revision) for a in answers}
    if len({compacted for _, compacted in hashes}) > 1:
        return Verdict("hashes", Validity.UNKNOWN, note="a compaction came in between")
    if len(hashes) > 1:
        text = f"members differ at revision {revision}: {sorted(hashes)}"
        return Verdict("hashes", Validity.INVALID, 0, [Finding("members differ", text)])
    return Verdict("hashes", Validity.VALID, len(answers))


def scan_logs(cluster: Cluster, done: Sequence[Done], ended: Sequence[Finding]) -> Verdict:
    """Check that no member ended, or logged a traceback or a fatal error, except through a fault.

    Args:
        done: faults, with the log sections that they excuse.
        ended: findings about members that ended by themselves.
    """
    findings = list(ended)
    excused = [excuse for fault in done for excuse in fault.excused]
    for member in cluster.members:
        if not member.log_path.exists():
            continue  # it could not be added, so it was never started
        log = bytearray(member.log_path.read_bytes())
        for path, start, end in excused:
            if path == member.log_path:
                log[start:end] = bytes(end - start)
        if found := _CRASH.search(log):
            text = f"{member.name}: {found[0].decode()}"
            findings.append(Finding("crash in the log", text))
    validity = Validity.INVALID if findings else Validity.VALID
    return Verdict("logs", validity, len(cluster.members), findings)


def faults_found(done: Sequence[Done], unfinished: str = "") -> list[Verdict]:
    """Return the verdict on what faults checked themselves, such as snapshots, if they did.

    Args:
        unfinished: why a fault did not work. Without a finding, the verdict is then unknown.
    """
    findings = [finding for fault in done for finding in fault.findings]
    checked = sum(fault.checked for fault in done)
    if not (findings or checked or unfinished):
        return []
    validity = Validity.UNKNOWN if unfinished else Validity.VALID
    verdict = Verdict("faults", validity, checked, note=unfinished)
    verdict.add(findings)
    return [verdict]
