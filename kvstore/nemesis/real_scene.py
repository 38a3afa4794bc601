"""What a script acts on if the members are real processes. Such a script may block."""

import contextlib
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

import grpc
from google.protobuf.message import Message

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.faults.injection import Injection
from kvstore.cluster.processes.launch import MemberEnded, NotInTime, never
from kvstore.cluster.proxies.links.proxy import Link
from kvstore.nemesis.scene import Scene
from kvstore.pb import rpc_pb2

LEADER_S: Final = 5.0
"""How long a fault that targets the leader waits for one."""
RECOVERY_S: Final = 60.0
"""Time in which every member must serve again after a fault, and after healing."""
EXIT_S: Final = 60.0
"""Time in which a member must end after SIGTERM or its removal. A removed one may stay for 30 s."""
CALL_S: Final = 20.0
"""The timeout of an operator's request."""
SERVED: Final = "it served"
"""The result of `RealScene.serves_or_ends` for a member that serves."""
type Pair = tuple[int, int]
"""A directed link: the numbers of its sender and its receiver."""


class NoLeader(NotInTime):
    """No member led when a fault needed one, so the fault changed nothing."""


class Anomaly(NamedTuple):
    """A broken promise that a fault has seen. `time` is in nanoseconds of the run."""

    kind: str
    text: str
    time: int | None = None


class LogSection(NamedTuple):
    """The bytes of a member's log from `start` to `end`."""

    path: Path
    start: int
    end: int


class LogMark:
    """The present end of a member's log."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self._path = cluster.members[number].log_path
        self._path.touch()
        self._start = self._path.stat().st_size

    def text(self) -> str:
        """Return what the member has logged since the mark."""
        return self._path.read_bytes()[self._start :].decode(errors="replace")

    def section(self) -> LogSection:
        return LogSection(self._path, self._start, self._path.stat().st_size)


@dataclass
class RealScene(Scene):
    """The context of a script on real members, and what that script has observed.

    Attributes:
        victim: the member that the caller has chosen. Each method that picks one member returns it.
        is_at_rest: no client writes, and the fault must change nothing that a client can read.
        stopped: returns True once the run is over, so that the script should hurry.
        cleanup: closed when the script ends or is abandoned, perhaps by another thread.
        checked: the number of things that the script has checked itself, such as snapshots.
        excused: what members have logged while they were supposed to fail.
    """

    cluster: Cluster
    victim: int | None = None
    is_at_rest: bool = False
    stopped: Callable[[], object] = never
    cleanup: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)
    anomalies: list[Anomaly] = field(default_factory=list)
    checked: int = 0
    excused: list[LogSection] = field(default_factory=list)

    def found(self, kind: str, text: str) -> None:
        """Report a broken promise. `kind` is short and fixed, such as "stale read"."""
        self.anomalies.append(Anomaly(kind, text))

    # Targets.

    def up(self, *, without: int | None = None) -> list[int]:
        cluster = self.cluster
        return [i for i in cluster.numbers if cluster.members[i].running and i != without]

    def leader(self) -> int:
        """Return the leader. Raises NoLeader if there is none, so the fault does not happen."""
        try:
            return self.cluster.leader(timeout_s=LEADER_S)
        except NotInTime as error:
            raise NoLeader(str(error)) from error

    def pick(self, candidates: list[int] | None = None) -> int:
        """Target a drawn candidate, by default any member that runs. `victim` overrides that."""
        if self.victim is not None:
            return self.target(self.victim)[0]
        return self.target(self.random.choice(candidates or self.up()))[0]

    def pick_leader(self) -> int:
        return self.pick([self.leader()])

    def pick_leader_or_any(self) -> int:
        """Pick the leader half of the time, and else any running member."""
        return self.pick_leader() if self.random.random() < 0.5 else self.pick()

    def pick_member(self) -> int:
        return super().pick_member() if self.has_program else self.pick()

    def pick_minority(self) -> list[int]:
        return super().pick_minority() if self.has_program else self.pick_any_minority()

    def pick_any_minority(self) -> list[int]:
        size = max(1, (len(self.cluster.numbers) - 1) // 2)
        return self.target(*self.random.sample(self.up(), size))

    # Links.

    def around(self, *numbers: int) -> set[Pair]:
        """Return the links between some members and all others."""
        return between(numbers, [i for i in self.cluster.numbers if i not in numbers])

    def links(
        self, pairs: Iterable[Pair], change: Callable[[Link], None], detail: str = ""
    ) -> Injection:
        """Change directed links. The hits are the bytes that they hold back or drop."""
        numbers = self.cluster.resolve(*self.targets)
        return self.cluster.link_faults.add(self.name, numbers, detail, set(pairs), change)

    def reset(self, member: int, dialer: int | None = None) -> int:
        """Break a member's connections, or only those of one dialer. Return their number."""
        assert self.cluster.links is not None
        return self.cluster.links.reset(member, dialer)

    # Processes.

    def start_ended(self, *numbers: int) -> None:
        """Start those of the members that are down. The driver waits until they serve."""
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

    # An operator's requests. Episodes override these, to check the responses against their model.

    def try_call(self, number: int, rpc: str, request: Message) -> Any:
        """Call a member as root. Return its response, or None if the call fails."""
        with contextlib.suppress(grpc.RpcError):
            return self.cluster.admin.call(number, rpc, request, CALL_S)
        return None

    def move_leader(self, leader: int, target: int) -> bool:
        """Ask the leader to hand over, and return whether it has."""
        with contextlib.suppress(grpc.RpcError):
            request = rpc_pb2.MoveLeaderRequest(
                targetID=self.cluster.status(target).header.member_id
            )
            return self.try_call(leader, "Maintenance/MoveLeader", request) is not None
        return False

    def on_replaced(self, number: int) -> None:
        """Called once a member serves under a new id."""

    def promote(self, learner: int, timeout_s: float) -> None:
        self.cluster.promote_member(learner, timeout_s)


def between(one: Collection[int], other: Collection[int]) -> set[Pair]:
    """Return the links between two groups of members, in both directions."""
    return {pair for a in one for b in other for pair in ((a, b), (b, a))}
