"""The base class of faults. Each begins, ends, and counts its hits to prove an effect.

`begin` and `end` run in a worker thread, as they wait for processes. `Fault.prepare` can change how
members start; once they run, `Fault.available` returns the reason if the fault is impossible.
"""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from enum import Flag, auto
from functools import partial
from pathlib import Path
from random import Random
from typing import ClassVar, Final

import grpc
from google.protobuf.message import Message

from jepsen.verdict import Finding
from kvstore.client import Rpcs
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.launch import MemberEnded, NotInTime
from kvstore.cluster.recording.run import Reach

LEADER_S: Final = 5.0
"""How long a fault that targets the leader waits for one."""
RECOVERY_S: Final = 60.0
"""Time in which every member must serve again after a fault, and after healing."""
EXIT_S: Final = 60.0
"""Time in which a member must end after SIGTERM or its removal. A removed one may stay for 30 s."""
SERVED: Final = "it served"


class Resource(Flag):
    """A part of the cluster that a fault uses exclusively. Faults on other parts may overlap it.

    Overlapping faults begin in this order, so that each still finds running members to choose from.
    """

    STORE = auto()
    CLIENT_LINKS = auto()
    PEER_LINKS = auto()
    PROCESSES = auto()
    """The members' processes and disks, and the member list."""
    ALL = STORE | CLIENT_LINKS | PEER_LINKS | PROCESSES


@dataclass(slots=True)
class Done:
    """The result of one fault injection.

    Attributes:
        effect: counts what was hit. 0 means that the fault tested nothing.
        checked: number of things that the fault checked itself, such as snapshots.
        findings: broken promises that the fault saw.
        excused: (log file, start, end) of what a member logged while it was supposed to fail.
    """

    targets: list[str]
    detail: str = ""
    effect: int = 0
    checked: int = 0
    findings: list[Finding] = field(default_factory=list)
    excused: list[tuple[Path, int, int]] = field(default_factory=list)


class NothingToHit(Exception):
    """The fault has no target: for example, no client holds a lease."""


class NoLeader(NotInTime):
    """No member led when a fault needed one, so the fault changed nothing."""


class ChangeStuck(NotInTime):
    """A membership change ran out of time although a majority was running."""


class Fault(ABC):
    """One kind of fault. Each injection is a new object."""

    name: ClassVar[str]
    ends_members: ClassVar[bool] = False
    """Whether the fault may end its targets. Any other member that ends meanwhile is a finding.
    Such a fault must call `hits` before it acts."""
    may_miss: ClassVar[bool] = False
    """Whether the effect depends on the machine. If so, a miss does not make a run unknown."""
    misleads: ClassVar[tuple[str, ...]] = ()
    """Workloads whose checks would blame the server for what the fault does on purpose."""
    needs: ClassVar[str] = ""
    """What clients must have or do for the fault to hit: "a lease"."""
    felt_with: ClassVar[str] = ""
    """A further requirement on the program, beyond `needs`, such as "a write"."""
    length: ClassVar[float] = 1.0
    """The fault's duration, as a multiple of the usual time; 0 if the fault is not held."""
    takes_long: ClassVar[bool] = False
    """Whether the fault waits for timeouts of the server, and so takes five seconds or more."""
    outlasts_leases: ClassVar[bool] = False
    """Whether the fault may last until a program's leases have expired, if that is longer."""
    _reach: ClassVar[Reach] = Reach.MEMBERS
    _resources: ClassVar[Resource] = Resource.ALL
    _needs_history = False
    """Whether clients must not compact during the fault."""

    def __init__(self, cluster: Cluster, random: Random) -> None:
        self.cluster = cluster
        self.random = random
        self.hit: list[str] = []
        """Names of the targets, once the fault acts on them."""
        self.used = ""
        """The name of the member that the program under test is calling, if there is a program."""
        self.stopped: Callable[[], bool] = lambda: False

    @classmethod  # noqa: B027 - most faults need nothing
    def prepare(cls, cluster: Cluster, stack: ExitStack) -> None:
        """Change how members start, before they do. `stack` is closed after they end."""

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        """Return why the fault is *not* available on this running cluster, or "" if it is."""
        return ""

    @abstractmethod
    def begin(self) -> Done:
        """Inject the fault. May raise whatever `Cluster` raises: then it did not happen."""

    def awaits_hit(self) -> bool:
        """Return whether the fault has not affected any call yet, and so should be held longer."""
        return False

    def end(self, done: Done) -> None:  # noqa: B027 - many faults have nothing to end
        """End the fault and complete `done`."""

    def abandon(self) -> None:  # noqa: B027 - most faults leave nothing behind
        """Stop the fault's threads and helper processes, without healing members. Called after
        `end`, or from another thread during `begin` or `end` if the run is interrupted."""

    def hits(self, *numbers: int) -> Done:
        """Declare the targets before acting on them, so that their exits are not reported."""
        self.hit = self.names(numbers)
        return Done(list(self.hit))

    def names(self, numbers: Sequence[int]) -> list[str]:
        return [self.cluster.members[i].name for i in numbers]

    def up(self) -> list[int]:
        return [i for i in self.cluster.numbers if self.cluster.members[i].running]

    def felt(self, number: int) -> int:
        """Return a target that the program notices: `number` if it leads, else the one in use."""
        used = [i for i in self.up() if self.cluster.members[i].name == self.used]
        return used[0] if used and number != self.cluster.leader_now() else number

    def minority(self) -> list[int]:
        return self.random.sample(self.up(), max(1, (len(self.cluster.numbers) - 1) // 2))

    def leader(self) -> int:
        """Return the leader. Raises NoLeader if there is none, so the fault does not happen."""
        try:
            return self.cluster.leader(timeout_s=LEADER_S)
        except NotInTime as error:
            raise NoLeader(str(error)) from error

    def leader_or_any(self) -> int:
        """Return the leader half of the time, and else any running member."""
        return self.leader() if self.random.random() < 0.5 else self.random.choice(self.up())

    def start_ended(self, *numbers: int) -> None:
        for number in numbers:
            if not self.cluster.members[number].running:
                self.cluster.start(number, wait=False)

    def ends(self, number: int, timeout_s: float) -> bool:
        """Return whether a member's process ends by itself within `timeout_s`."""
        with contextlib.suppress(NotInTime):
            self.cluster.members[number].wait_exit(timeout_s)
            return True
        return False

    def serves_or_ends(self, number: int, timeout_s: float) -> str:
        """Wait until a started member serves or exits, and describe what happened."""
        try:
            self.cluster.wait_ready(number, timeout_s=timeout_s)
        except MemberEnded:
            return "it refused to start"
        except NotInTime:
            return "it did not serve"
        return SERVED


class Excuse:
    """Marks a section of a member's log, starting now, in which errors are expected."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self._path = cluster.members[number].log_path
        self._path.touch()
        self._start = self._path.stat().st_size

    def text(self) -> str:
        """Return what the member has logged since the section began."""
        return self._path.read_bytes()[self._start :].decode(errors="replace")

    def ends(self, done: Done) -> None:
        """End the excused section here."""
        done.excused.append((self._path, self._start, self._path.stat().st_size))


def starter(
    cluster: Cluster, number: int, rpc: str, timeout_s: float
) -> Callable[[Message], grpc.Future]:
    """Return a function that begins a call to a member, as root. Its token is soon outdated."""
    call = Rpcs(cluster.channel(number))[rpc]
    return partial(call.future, timeout=timeout_s, metadata=cluster.admin.metadata(number))


def all_running(cluster: Cluster) -> bool:
    return all(cluster.members[number].running for number in cluster.numbers)


def fewer_than_three(cluster: Cluster) -> str:
    """Return why a fault that needs three members is impossible, "" if it is possible."""
    return "" if len(cluster.numbers) >= 3 else "it needs three members"
