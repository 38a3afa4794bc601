"""A kind of fault: its script, and what the schedules must know about it."""

import inspect
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from enum import Flag, auto
from typing import Any, Final

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.faults.injection import Injection
from kvstore.cluster.proxies.links.network import Ability
from kvstore.cluster.proxies.rpcs.activity import Activity, Need
from kvstore.cluster.proxies.rpcs.aims import MAX_LEASE_S
from kvstore.cluster.recording.run import Reach
from kvstore.nemesis.scene import Script

LEASE_MARGIN_S: Final = 1.0


class Requires(Flag):
    """The infrastructure that a kind of fault needs."""

    NOTHING = 0
    LINKS = auto()
    CLIENT_LINKS = auto()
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
    SERVER = auto()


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


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """One kind of fault.

    Attributes:
        meaning: what chaos does with it, in one sentence.
        script: takes a `Scene`, or a `RealScene` if the fault needs real processes.
        length: how long it stays in force, as a multiple of the usual time. It is 0 if the script
            keeps its own time.
        ends_members: it may end its targets. Any other member that ends meanwhile is a finding.
        may_miss: its effect depends on the machine, so a miss does not make a run unknown.
    """

    name: str
    meaning: str
    script: Callable[[Any], Script]
    reach: Reach
    mixes: Mix = Mix.PROGRAM | Mix.SIMULATION
    length: float = 1.0
    ends_members: bool = False
    may_miss: bool = False

    # What the cluster must offer.
    requires: Requires = Requires.NOTHING
    min_members: int = 1
    prepare: Callable[[Cluster, ExitStack], None] | None = None
    """Changes how members start, before they do. The stack is closed after they end."""
    lacks: Callable[[Cluster], str] = lambda _: ""
    """Returns why a running cluster cannot have the fault, such as a missing privilege, or ""."""

    # For a test of the server.
    holds: Resource = Resource.ALL
    takes_long: bool = False
    """It waits for timeouts of the server, and so takes five seconds or more."""
    needs_history: float = 0.0
    """The share of its injections during which clients must not compact."""
    misleads: tuple[str, ...] = ()
    """The workloads whose checkers would mistake this fault for a server bug."""

    # For a test of a program.
    needs: Need = Need.NOTHING
    """The program's activity without which the fault has nothing to hit."""
    felt_with: Need = Need.NOTHING
    """The activity without which the program cannot notice the fault."""
    idle_without: Need = Need.NOTHING
    """The activity that must continue during the fault, or it affects nothing."""
    weight: float = 1.0
    """How often the simulation draws it."""
    aimed: bool = False
    """Each injection tests one location in the program, so the fault is repeated more often."""
    after: str = ""
    """A kind that must run earlier in a round, as this kind may remove its targets."""
    outlasts_leases: bool = False
    """It stays in force until the program's leases have expired."""
    closing: int = 0
    """Its position among the faults that close a controller's run; 0 for none."""

    # For ``kvstore fault``.
    method: Callable[..., Injection] | None = None
    """The method of `Cluster` that injects the fault with explicit arguments, if there is one."""
    instant: bool = False
    """That method leaves nothing to heal."""
    as_root: bool = False
    """That method calls the cluster as root."""
    discards: str = ""
    """The data that the method discards and no healing brings back, as a noun phrase."""

    def obstacle(self, cluster: Cluster) -> str:
        """Return why the fault is impossible on this running cluster, or "" if it is possible."""
        if Requires.PROXY in self.requires and cluster.calls is None:
            return "the cluster has no proxy for calls"
        if Requires.LINKS in self.requires and cluster.links is None:
            return "the cluster has no links that can be changed"
        if Requires.CLIENT_LINKS in self.requires and not cluster.to_clients:
            return "the cluster has no links to clients"
        if len(cluster.numbers) < self.min_members:
            return f"it needs {self.min_members} members"
        if Requires.DELAYS in self.requires and (why := cannot_delay(cluster)):
            return why
        return self.lacks(cluster)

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


def cannot_delay(cluster: Cluster) -> str:
    """Return why links cannot be slowed down, or "" if they can."""
    return cluster.links.lacks(Ability.DELAY) if cluster.links is not None else ""


def kind(reach: Reach, **facts: Any) -> Callable[[Callable[[Any], Script]], Kind]:
    """Decorator that turns a script into a `Kind`, using the script's name and docstring."""

    def make(script: Callable[[Any], Script]) -> Kind:
        name = script.__name__.replace("_", "-")
        meaning = (inspect.getdoc(script) or "").partition("\n")[0]
        return Kind(name=name, meaning=meaning, script=script, reach=reach, **facts)

    return make


def server_fault(holds: Resource, **facts: Any) -> Callable[[Callable[[Any], Script]], Kind]:
    """Like `kind`, for a fault on real members that a test of the server draws by default."""
    return kind(Reach.MEMBERS, **{"holds": holds, "mixes": Mix.SERVER, **facts})
