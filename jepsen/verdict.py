"""Verdicts and findings: the results of checkers."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from jepsen.history import Op
from kvstore.cluster.recording.records import Validity

MAX_FINDINGS: Final = 20
"""Findings kept of each kind, so that a frequent kind hides no other. All are counted."""


@dataclass(slots=True)
class Finding:
    """One broken promise, with as few operations as possible that show it."""

    kind: str
    """Short and fixed, such as ``stale read`` or ``lost write``."""
    text: str
    ops: list[Op] = field(default_factory=list)
    """The operation with the wrong response comes last."""
    cycle: bool = False
    """Whether the operations contradict each other, so that no single one is to blame."""
    time: int | None = None
    """When it showed, in nanoseconds of the run, unless that is the end of its last operation."""
    since: int | None = None
    """For lasting damage, the last time at which the cluster was known to be free of it."""
    until: int | None = None
    """When the cluster was free of that damage again, if it ever was."""
    episode: int | None = None
    """The number of the episode that has shown it, on a cluster of its own."""

    @property
    def wrong(self) -> Op | None:
        """The operation whose response cannot be right, if there is one."""
        return self.ops[-1] if self.ops and not self.cycle else None


@dataclass(slots=True)
class Verdict:
    """A checker's result. ``checked`` counts the operations that it examined."""

    checker: str
    validity: Validity
    checked: int = 0
    findings: list[Finding] = field(default_factory=list)
    note: str = ""
    """Why the result is unknown, or what was left out."""
    found: int = 0
    """Number of all findings if some were dropped, else 0."""
    remedy: Mapping[str, str] = field(default_factory=dict)
    """If a default run has left work undone: the options of a run that does this work."""

    def leave_incomplete(self, shortfall: str, **remedy: str) -> None:
        """Make a valid verdict unknown, because of the work that the clause `shortfall` names."""
        self.remedy = remedy
        if self.validity is Validity.VALID:
            self.validity = Validity.UNKNOWN
            self.note = shortfall

    def add(self, findings: Iterable[Finding]) -> None:
        """Add findings. Any finding makes the verdict INVALID."""
        for finding in findings:
            self.validity = Validity.INVALID
            self.findings.append(finding)
            if self.found:
                self.found += 1

    @property
    def summary(self) -> str:
        """The note and the number of findings."""
        total = max(self.found, len(self.findings))
        noun = "findings" if total > 1 else "finding"
        words = f"{total} {noun}" if total else ""
        if total > len(self.findings):
            words += f", the first {len(self.findings)} shown"
        return "; ".join(filter(None, (self.note, words)))


class Findings:
    """Findings of a running check. Keeps the first `MAX_FINDINGS` of each kind, and counts all."""

    __slots__ = ("_counts", "_kept")

    def __init__(self) -> None:
        self._kept: list[Finding] = []
        self._counts = Counter[str]()

    def append(self, finding: Finding) -> None:
        self._counts[finding.kind] += 1
        if self._counts[finding.kind] <= MAX_FINDINGS:
            self._kept.append(finding)

    def __iadd__(self, findings: Iterable[Finding]) -> Findings:
        for finding in findings:
            self.append(finding)
        return self

    def __bool__(self) -> bool:
        return bool(self._kept)

    def verdict(self, checker: str, checked: int, note: str = "") -> Verdict:
        """Return a verdict: INVALID if there are findings, else VALID."""
        validity = Validity.INVALID if self else Validity.VALID
        total = self._counts.total()
        found = total if total > len(self._kept) else 0
        return Verdict(checker, validity, checked, self._kept, note, found)


def worst(verdicts: Iterable[Verdict]) -> Validity:
    """Return INVALID if any verdict is; else UNKNOWN if any is or there are none; else VALID."""
    seen = {verdict.validity for verdict in verdicts}
    for validity in (Validity.INVALID, Validity.UNKNOWN, Validity.VALID):
        if validity in seen:
            return validity
    return Validity.UNKNOWN
