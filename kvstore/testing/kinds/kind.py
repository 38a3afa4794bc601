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
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kvstore.testing.calls.activity import Activity, Need
from kvstore.testing.calls.aims import MAX_LEASE_S
from kvstore.testing.faults.backend import Backend, Copy
from kvstore.testing.faults.injection import Injection
from kvstore.testing.launch.processes import never
from kvstore.testing.recording.run import Reach

if TYPE_CHECKING:
    from kvstore.testing.kube.control_plane import ControlPlane

LEASE_MARGIN_S: Final = 1.0


class Wait(NamedTuple):
    """Wait for some time, or less if a condition comes true."""

    seconds: float
    until: Callable[[], object] = never


Script = Generator[Wait | Injection, None, None]


class Exact(NamedTuple):
    """How the simulation aims.

    Attributes:
        at_line: takes a test of a copy's name, what to do with that name and a line of its code,
            and the lines to skip. It returns the function that ends the wait.
        recovering: the step follows a restart, and is aimed at the first writes after it.
    """

    at_line: Callable[
        [Callable[[str], bool], Callable[[str, str], object], int], Callable[[], None]
    ]
    recovering: bool


@dataclass(slots=True)
class Scene:
    """The target of one script.

    Attributes:
        random: draws the fault's arguments, which repeat with its step.
        variant_random: chooses among moments that are equally good. A shrinker may vary it.
        copies: returns the processes of the program that run.
        may_revoke: whether the run's faults include expire-lease.
        exact: what only the simulation can do, where faults are cheap and runs repeat.
        plane: the Kubernetes whose client the program is, if it is one.
        targets: the names of the members that the script has chosen so far.
        usual_s: how long a fault of the usual length lasts, for a script that keeps its own time.
        is_idle: the program only waits for its member, so no fault on another one reaches it.
        on_incident: the script calls it before an incident, with a test of whether that has come.
    """

    cluster: Backend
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
    """A requirement that a kind of fault has of a run."""

    NOTHING = auto()
    LINKS = auto()
    DELAYS = auto()
    """Links that can be slowed down."""
    PROXY = auto()
    PROGRAM = auto()


class Mix(Flag):
    """The sets of faults that come by default."""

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
        method: the one of `Cluster` that injects it with chosen arguments, if there is one.
        instant: that method leaves nothing to heal.
        as_root: that method calls the cluster as root.
        needs: without this it has nothing to hit.
        felt_with: without this it takes effect, but the program cannot notice.
        idle_without: unless this keeps happening, it is in force and nothing meets it.
        weight: how often the simulation draws it.
        length: how long it stays in force, as a multiple of the usual time.
        aimed: it tries one place in the program, so it has to come more often.
        after: the kind that must come before it in a round, as it may end what that one needs.
        outlasts_leases: it stays in force until the program's leases have expired.
        repairs: it makes a program start afresh, which can hide what another fault has broken.
        closing: its place among the faults that come once more at the end of chaos; 0 for none.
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
    ends_members: bool = False
    misleads: tuple[str, ...] = ()
    """The workloads whose checks would blame the server for it."""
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
        """Return what the program has yet to show before it can feel the fault, if anything."""
        need = self.felt_with or self.needs
        return Need.NOTHING if need in activity.shown else need

    def seconds(self, usual_s: float, left_s: float, activity: Activity) -> float:
        """Return how long it stays in force. A long kind is cut to the time that is left."""
        seconds = min(self.length * usual_s, max(usual_s, left_s))
        if self.outlasts_leases and 0 < activity.ttl_s <= MAX_LEASE_S:
            return max(seconds, activity.ttl_s + LEASE_MARGIN_S)
        return seconds


def kind(reach: Reach, **facts: Any) -> Callable[[Callable[[Scene], Script]], Kind]:
    """Make a kind of a script, which gives it its name and its meaning."""

    def make(script: Callable[[Scene], Script]) -> Kind:
        name, meaning = script.__name__.replace("_", "-"), inspect.getdoc(script) or ""
        return Kind(name=name, meaning=meaning, script=script, reach=reach, **facts)

    return make
