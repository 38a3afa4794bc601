"""One run of a program under faults. Times are nanoseconds since it began."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Final

from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.records import Fault, Sample
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.text.words import value_words

APISERVER: Final = "kube-apiserver"
"""The name of kube-apiserver as a process, and as the target of a fault."""


@dataclass(frozen=True, slots=True)
class Change:
    """An event of the store. `value` is shortened and quoted, or None for a deletion."""

    time: int
    revision: int
    key: bytes
    value: str | None
    lease: int = 0
    stored: bytes = field(default=b"", repr=False)
    """The whole value, if it is a Kubernetes object. It may be a Secret, so it is never saved."""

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
    """The end of a process. Reports print `text` after the process name: "exited with code 1"."""

    time: int
    text: str
    failed: bool = False


class Role(StrEnum):
    PROGRAM = auto()
    CHECK = auto()
    """The process that checks the program. Its calls do not show that a fault hit the program."""
    LOAD = auto()
    """The load gives the program work. No fault is aimed at it, and nothing judges its calls."""
    SHARED = auto()
    """A placeholder for calls that cannot be attributed to one copy of the program."""
    SERVER = auto()
    """kube-apiserver, which calls the cluster for the program. Nothing judges its calls."""


@dataclass(frozen=True, slots=True)
class Process:
    """A copy of the program, or another caller, over all its starts. Calls are oldest first."""

    name: str
    calls: Sequence[Call] = ()
    output: Sequence[Line] = ()
    exits: Sequence[Exit] = ()
    role: Role = Role.PROGRAM


class Reach(StrEnum):
    """How a kind of fault affects a process."""

    CALLS = auto()
    """The proxy records a `Hit` on each affected call."""
    PROCESSES = auto()
    """The fault hits the processes that are its targets."""
    MEMBERS = auto()
    """Calls fail, slow down, or move to another member."""
    ALARM = auto()
    """Like MEMBERS, and some successful responses show the alarm."""
    WATCHES = auto()
    """Like MEMBERS, and open watches get their events late."""
    CONNECTIONS = auto()
    """The connections from or to its target break, and new ones are refused."""
    LEASES = auto()
    DATA = auto()
    """The fault takes the store back to an earlier revision."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Recording:
    """All that checks and reports know of a run.

    Attributes:
        reach: how each kind of fault in `faults` reaches a process.
        healing: when the faults were over and all members served; None if the run ended before.
        end: when the recording stopped.
        scripted: the test has chosen all faults itself, and may look at their effect in any way.
        has_refusals: a call is recorded even if its client cannot connect.
        whole_from: calls and events before this time were dropped to bound memory.
    """

    processes: Sequence[Process] = ()
    changes: Sequence[Change] = ()
    faults: Sequence[Fault] = ()
    reach: Mapping[str, Reach] = field(default_factory=dict)
    samples: Sequence[Sample] = ()
    healing: int | None = None
    end: int = 0
    scripted: bool = False
    has_refusals: bool = False
    whole_from: int = 0
