"""What a script acts on, on a real or a simulated cluster.

A *script* injects one fault with drawn arguments. It is a generator, so that a thread can run it in
chaos and a coroutine in the simulation. It chooses its targets, acts, and yields one `Injection`,
which the driver then leaves in force for a while. The code after that ``yield`` ends the fault, and
finally the driver heals the injection. A script yields a `Wait` whenever it waits, and raises
FaultMissed if there is nothing to hit.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from kvstore.cluster.base import BaseCluster
from kvstore.cluster.faults.injection import FaultMissed, Injection
from kvstore.cluster.processes.launch import never
from kvstore.cluster.proxies.rpcs.activity import Activity

if TYPE_CHECKING:  # the simulation has no use for its imports
    from kvstore.cluster.kubernetes.control_plane import ControlPlane


class Counted(Injection):
    """An injection that leaves nothing to heal, and whose script counts the hits in `count`."""

    def __init__(self, name: str, targets: Sequence[str], detail: str, count: int) -> None:
        super().__init__(name, targets, detail, "hit", lambda: self.count, None, None)
        self.count = count


class Wait(NamedTuple):
    """Tells a script's driver to wait for `seconds`, or until `until()` is true."""

    seconds: float
    until: Callable[[], object] = never


Script = Generator[Wait | Injection]


class Copy(Protocol):
    """A process of the program. Each method returns the function that undoes its effect."""

    @property
    def name(self) -> str: ...

    def pause(self) -> Callable[[], None]:
        """Freeze the process."""

    def crash(self) -> Callable[[], None]:
        """Kill the process. Undoing this starts it again."""

    def cut(self) -> Callable[[], None]:
        """Hold back all traffic to and from the process."""


class Exact(NamedTuple):
    """The precise timing of faults that only the simulation offers.

    Attributes:
        at_line: sets a trap on a line of the program; see `freezes.Trap` for its arguments. It
            returns the function that removes the trap.
        recovering: the step follows a restart, and is aimed at the first writes after it.
    """

    at_line: Callable[
        [Callable[[str], bool], Callable[[str, str], object], int], Callable[[], None]
    ]
    recovering: bool


@dataclass
class Scene:
    """The context in which one script runs.

    Attributes:
        random: draws the fault's arguments. It is seeded by the step, so a replay draws the same.
        variant_random: chooses among moments that are equally good. A shrinker may vary it.
        name: the name of the fault.
        has_program: a user's program is under test, and not the server.
        copies: returns the running processes of the program.
        may_revoke: whether the run's faults include expire-lease.
        exact: set only in the simulation, where faults are cheap and runs are deterministic.
        plane: the control plane, if the program is a client of Kubernetes.
        targets: the names of the members that the script has chosen. If the fault ends members,
            it must choose them before it acts, or their exits are reported.
        usual_s: how long a fault of the usual length lasts, for a script that keeps its own time.
        is_idle: the program is only waiting, so only a fault on its own member can affect it.
        on_incident: called before an incident, with a predicate for whether it has happened.
    """

    cluster: BaseCluster
    random: Random
    variant_random: Random
    name: str = field(default="", kw_only=True)
    has_program: bool = field(default=True, kw_only=True)
    activity: Activity = field(default_factory=Activity)
    copies: Callable[[], Sequence[Copy]] = lambda: ()
    may_revoke: bool = False
    exact: Exact | None = None
    plane: ControlPlane | None = None
    targets: list[str] = field(default_factory=list)
    usual_s: float = 0.0
    is_idle: bool = False
    on_incident: Callable[[Callable[[], object]], None] = lambda _: None

    def target(self, *numbers: int) -> list[int]:
        """Make these members the targets, and return their numbers."""
        self.targets[:] = [self.cluster.members[number].name for number in numbers]
        return list(numbers)

    def pick_member(self) -> int:
        """Choose the leader, or the member that the program uses, or else a follower."""
        cluster = self.cluster
        role = self.random.choice(["leader", "follower"])
        leader = cluster.leader_now()
        if not (active := [n for n in cluster.numbers if cluster.members[n].active]):
            raise FaultMissed("no member runs")
        used = [n for n in active if cluster.members[n].name == self.activity.member]
        others = used or [n for n in active if n != leader] or active
        hits_leader = role == "leader" and not self.is_idle
        number = leader if hits_leader and leader is not None else others[0]
        return self.target(number)[0]

    def pick_minority(self) -> list[int]:
        """Choose a minority of the members. For a program, that is a member that it notices."""
        return [self.pick_member()]

    def counted(self, count: int = 0, detail: str = "") -> Counted:
        """Return an injection on the targets, for a script that counts the hits itself."""
        return Counted(self.name, self.targets, detail, count)

    def together(self, parts: Sequence[Injection]) -> Injection:
        """Return one injection for several. The script may still add to `parts`."""

        def hits() -> int:
            return sum(part.hits for part in parts)

        def heal() -> None:
            for part in parts:
                part.heal()

        return Injection(self.name, self.targets, "", "hit", hits, heal, None)

    def start_ended(self, *numbers: int) -> None:
        """Start members again. A simulated member needs nothing but the healing of its kill."""

    def take_snapshot(self) -> Any:
        return self.cluster.snapshot()

    def restore(self, snapshot: Any) -> Injection:
        return (self.plane or self.cluster).rollback(snapshot)
