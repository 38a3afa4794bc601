"""The content of the report on a program: a recording, and its verdict."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from kvstore.cluster.recording.records import Explain, Validity
from kvstore.cluster.recording.run import Recording
from kvstore.testing.checks.finding import Found
from kvstore.testing.report.coverage import Coverage


@dataclass(frozen=True, slots=True)
class Shrunk:
    """The smallest set of faults that still fails (in `failures` of `runs`), and its command."""

    faults: Sequence[str]
    failures: int
    runs: int
    command: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramRun:
    """One run of a program under faults.

    Attributes:
        sentence: the verdict, as printed in the terminal.
        choices: purpose -> a command that decides what `sentence` leaves open.
        program, repeat: the command under test, and the command that repeats the run.
        keys: the keys that a failure is about, besides the keys of the findings.
        shows_values: the strings in Kubernetes objects may be shown, except those in Secrets.
        notes: sentences below the verdict, such as what was not recorded.
        facts: name -> value: seed, versions, machine.
        left_out: fault -> why it could not be injected here.
    """

    recording: Recording
    validity: Validity
    sentence: str
    program: str
    repeat: str
    choices: Mapping[str, str] = field(default_factory=dict)
    found: Sequence[Found] = ()
    coverage: Coverage | None = None
    keys: Sequence[bytes] = ()
    shows_values: bool = True
    shrunk: Shrunk | None = None
    notes: Sequence[str] = ()
    facts: Mapping[str, str] = field(default_factory=dict)
    left_out: Mapping[str, str] = field(default_factory=dict)
    explain: Explain = lambda _: ""


def by_anchor(found: Sequence[Found]) -> dict[str, Found]:
    """Map a unique HTML id to each finding. A sweep can have several findings of one check."""
    counts = Counter[str]()
    anchored = {}
    for each in found:
        counts[each.check] += 1
        suffix = f"-{counts[each.check]}" if counts[each.check] > 1 else ""
        anchored[each.check + suffix] = each
    return anchored
