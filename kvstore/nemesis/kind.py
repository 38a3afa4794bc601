"""A kind of fault, with all that the tools know about it.

Its *script* injects it with drawn arguments. A script is a generator, so that a thread can run it
in chaos and a coroutine in the simulation. It yields a `Wait` whenever it waits, and once its
`Injection`, which is then left in force for the step's time. When the script ends, its driver heals
that injection. A script raises FaultMissed if there is nothing to hit.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, field
from enum import Enum, Flag, auto
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from kvstore.cluster.base import BaseCluster
from kvstore.cluster.faults.injection import Injection
from kvstore.cluster.processes.launch import never
from kvstore.cluster.proxies.rpcs.activity import Activity, Need
from kvstore.cluster.proxies.rpcs.aims import MAX_LEASE_S
from kvstore.cluster.recording.run import Reach

if TYPE_CHECKING:
    from kvstore.cluster.kubernetes.control_plane import ControlPlane

LEASE_MARGIN_S: Final = 1.0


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


@dataclass(slots=True)
class Scene:
    """The context in which one script runs.

    Attributes:
        random: draws the fault's arguments. It is seeded by the step, so a replay draws the same.
        variant_random: chooses among moments that are equally good. A shrinker may vary it.
        copies: returns the running processes of the program.
        may_revoke: whether the run's faults include expire-lease.
        exact: set only in the simulation, where faults are cheap and runs are deterministic.
        plane: the control plane, if the program is a client of Kubernetes.
        targets: the names of the members that the script has chosen so far.
        usual_s: how long a fault of the usual length lasts, for a script that keeps its own time.
        is_idle: the program is only waiting, so only a fault on its own member can affect it.
        on_incident: called before an incident, with a predicate for whether it has happened.
    """

    cluster: BaseCluster
    random: Random
    variant_random: Random
    activity: Activity = field(default_factory=Activity)
    copies: Callable[[], Sequence[Copy]] = lambda: ()
    may_revoke: bool = False
    exact: Exact | None = None
    plane: ControlPlane | None = None
    targets: list[str] = field(default_factory=list)
    usual_s: float = 0.0
    is_idle: bool = False
    on_incident: Callable[[Callable[[], object]], None] = lambda _: None


class Requires(Enum):
    """The infrastructure that a kind of fault needs."""

    NOTHING = auto()
    LINKS = auto()
    DELAYS = auto()
    """Links that can be slowed down."""
    PROXY = auto()
    PROGRAM = auto()


class Mix(Flag):
    """The default sets of faults, one for each type of run."""

    NONE = 0
    PROGRAM = auto()
    COPIES = auto()
    RESTARTABLE = auto()
    KUBERNETES = auto()
    SIMULATION = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """One kind of fault.

    Attributes:
        meaning: what chaos does with it, in one sentence.
        method: the `Cluster` method that injects the fault with explicit arguments, if any.
        instant: that method leaves nothing to heal.
        as_root: that method calls the cluster as root.
        discards: the data that the method discards and no healing brings back, as a noun phrase.
        needs: the program activity without which the fault has nothing to hit.
        felt_with: the activity without which the program cannot notice the fault.
        idle_without: the activity that must continue during the fault, or it affects nothing.
        weight: how often the simulation draws it.
        length: how long it stays in force, as a multiple of the usual time.
        aimed: each injection tests one location in the program, so the fault is repeated more
            often.
        after: a kind that must run earlier in a round, as this kind may remove its targets.
        outlasts_leases: it stays in force until the program's leases have expired.
        repairs: it makes a program start afresh, which can hide what another fault has broken.
        closing: its position among the faults that are repeated at the end of chaos; 0 for none.
    """

    name: str
    meaning: str
    script: Callable[[Scene], Script]
    reach: Reach
    mixes: Mix = Mix.PROGRAM | Mix.SIMULATION
    requires: Requires = Requires.NOTHING
    method: Callable[..., Injection] | None = None
    instant: bool = False
    as_root: bool = False
    discards: str = ""
    ends_members: bool = False
    misleads: tuple[str, ...] = ()
    """The workloads whose checkers would mistake this fault for a server bug."""
    needs: Need = Need.NOTHING
    felt_with: Need = Need.NOTHING
    idle_without: Need = Need.NOTHING
    weight: float = 1.0
    length: float = 1.0
    aimed: bool = False
    after: str = ""
    outlasts_leases: bool = False
    repairs: bool = False
    closing: int = 0

    def lacking(self, activity: Activity) -> Need:
        """Return the activity that the fault needs and the program has not shown, if any."""
        need = self.felt_with or self.needs
        return Need.NOTHING if need in activity.shown else need

    def seconds(self, usual_s: float, left_s: float, activity: Activity) -> float:
        """Return how long the fault stays in force. A long fault is cut to the remaining time."""
        seconds = min(self.length * usual_s, max(usual_s, left_s))
        if self.outlasts_leases and 0 < activity.ttl_s <= MAX_LEASE_S:
            return max(seconds, activity.ttl_s + LEASE_MARGIN_S)
        return seconds


def kind(reach: Reach, **facts: Any) -> Callable[[Callable[[Scene], Script]], Kind]:
    """Decorator that turns a script into a `Kind`, using the script's name and docstring."""

    def make(script: Callable[[Scene], Script]) -> Kind:
        name = script.__name__.replace("_", "-")
        meaning = inspect.getdoc(script) or ""
        return Kind(name=name, meaning=meaning, script=script, reach=reach, **facts)

    return make
