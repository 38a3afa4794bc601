"""What the report of ``kvstore chaos -- COMMAND`` shows.

Times are nanoseconds since the run began, on the clock of the faults and samples.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from kvstore.pb.kv_pb2 import KeyValue
from kvstore.testing.report.records import Explain, Fault, Sample, Validity
from kvstore.testing.report.words import value_words


@dataclass(frozen=True, slots=True)
class Call:
    """One call to the cluster. ``fault`` names the fault that hit it, if any."""

    start: int
    end: int
    method: str
    key: bytes | str = b""
    member: str = ""
    code: str = "OK"
    message: str = ""
    fault: str = ""
    asked: str = ""
    got: str = ""
    revision: int = 0
    """The revision that it made, if any."""
    lease: int = 0
    """The lease that it granted or revoked."""


@dataclass(frozen=True, slots=True)
class Change:
    """An event of the store. `value` is shortened and quoted, or None for a deletion."""

    time: int
    revision: int
    key: bytes
    value: str | None
    lease: int = 0
    stored: bytes = field(default=b"", repr=False)
    """The whole value, if it is a Kubernetes object."""

    @classmethod
    def of(cls, time: int, pair: KeyValue, *, deleted: bool) -> Change:
        value = None if deleted else value_words(pair.key, pair.value)
        stored = pair.value if value and not value.startswith('"') else b""
        return cls(time, pair.mod_revision, pair.key, value, pair.lease, stored)


@dataclass(frozen=True, slots=True)
class Line:
    """One line of output, as the process wrote it."""

    time: int
    text: bytes | str
    stderr: bool = False


@dataclass(frozen=True, slots=True)
class Exit:
    """The end of a process. ``text`` continues its name: "exited with code 1"."""

    time: int
    text: str
    failed: bool = False


@dataclass(frozen=True, slots=True)
class Process:
    """A copy of the program ("copy 1") or the check ("check"), over all its starts."""

    name: str
    calls: Sequence[Call] = ()
    output: Sequence[Line] = ()
    exits: Sequence[Exit] = ()


@dataclass(frozen=True, slots=True)
class Shrunk:
    """The fewest faults that still failed, in `failures` of `runs`, and their command."""

    faults: Sequence[str]
    failures: int
    runs: int
    command: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramRun:
    """One run of a program under faults.

    Attributes:
        sentence: the verdict, as printed in the terminal.
        program, repeat: the command under test, and the command that repeats the run.
        healing: when the faults were over; None if the run failed before that.
        notes: sentences below the verdict, such as what was not recorded.
        facts: name -> value: seed, versions, machine.
        left_out: fault -> why it could not be injected here.
    """

    validity: Validity
    sentence: str
    program: str
    repeat: str
    processes: Sequence[Process]
    faults: Sequence[Fault] = ()
    samples: Sequence[Sample] = ()
    changes: Sequence[Change] = ()
    healing: int | None = None
    shrunk: Shrunk | None = None
    notes: Sequence[str] = ()
    facts: Mapping[str, str] = field(default_factory=dict)
    left_out: Mapping[str, str] = field(default_factory=dict)
    explain: Explain = lambda _: ""
