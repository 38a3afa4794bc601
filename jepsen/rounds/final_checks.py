"""Checks after a run that need more than the history: members' logs, and what faults saw."""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path

from jepsen.verdict import Finding, Verdict
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.recording.records import Sample, Validity
from kvstore.nemesis.real_scene import Anomaly, RealScene

_CRASH = re.compile(
    rb'"level":"(?:fatal|critical|panic)"(?:.*?"msg":"([^"]*)")?'
    rb"|Traceback \(most recent call last\)(?::\n(?: .*\n)*(.*))?"
    rb"|^(?:panic|fatal error): (.*)",  # printed by Go programs
    re.MULTILINE,
)
"""Matches a crash in a member's log, and captures its cause."""


def scan_logs(
    cluster: Cluster,
    scenes: Sequence[RealScene],
    ended: Sequence[Anomaly],
    samples: Sequence[Sample] = (),
) -> Verdict:
    """Check that no member ended, or logged a traceback or a fatal error, except through a fault.

    Args:
        scenes: those of the faults, with the log sections that they excuse.
        ended: findings about members that ended by themselves.
        samples: they tell when a line was logged.
    """
    findings = _as_findings(ended)
    excused = [excuse for scene in scenes for excuse in scene.excused]
    for member in cluster.members:
        if not member.log_path.exists():
            continue  # adding this member failed, so it never started
        log = bytearray(member.log_path.read_bytes())
        for path, start, end in excused:
            if path == member.log_path:
                log[start:end] = bytes(end - start)
        causes: dict[bytes, int] = {}
        for found in _CRASH.finditer(bytes(log)):
            causes.setdefault(found[found.lastindex or 0], found.start())
        for cause, offset in causes.items():
            text = f"{member.name}: {cause.decode(errors='replace')}"
            time = _time_of_line(member.name, offset, samples)
            findings.append(Finding("crash in the log", text, time=time))
    validity = Validity.INVALID if findings else Validity.VALID
    return Verdict("logs", validity, len(cluster.members), findings)


def crash_in(log: Path) -> str:
    """Return the cause of the first crash in a member's log, or ""."""
    found = _CRASH.search(log.read_bytes()) if log.exists() else None
    return found[found.lastindex or 0].decode(errors="replace") if found else ""


def _time_of_line(name: str, offset: int, samples: Sequence[Sample]) -> int | None:
    """Return when a member's log first reached past an offset, or else its last sample's time."""
    sizes = {s.time: s.members[name].get("log_bytes", 0) for s in samples if name in s.members}
    return next((time for time, size in sizes.items() if size > offset), max(sizes, default=None))


def faults_found(scenes: Sequence[RealScene], unfinished: str = "") -> list[Verdict]:
    """Return the verdict on what faults checked themselves, such as snapshots, if they did.

    Args:
        unfinished: why a fault did not work. Without a finding, the verdict is then unknown.
    """
    findings = _as_findings(each for scene in scenes for each in scene.anomalies)
    checked = sum(scene.checked for scene in scenes)
    if not (findings or checked or unfinished):
        return []
    validity = Validity.UNKNOWN if unfinished else Validity.VALID
    verdict = Verdict("faults", validity, checked, note=unfinished)
    verdict.add(findings)
    return [verdict]


def recovery(outages: Sequence[Anomaly], faults: int = 0) -> Verdict:
    """Return the verdict on whether the members served again after each of the faults."""
    verdict = Verdict("recovery", Validity.VALID, 0 if outages else faults)
    verdict.add(_as_findings(outages))
    return verdict


def _as_findings(anomalies: Iterable[Anomaly]) -> list[Finding]:
    return [Finding(each.kind, each.text, time=each.time) for each in anomalies]
