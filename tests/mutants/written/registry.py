"""Definition and registry of mutants.

The trade-off: a mutant is a function that patches, not a copy of the source with one line changed.
It survives most refactorings and runs in one process with the simulator, and it fails loudly if its
target is gone.

Three safeguards have no mutant. A new leader extends each lease by one election timeout, which
matters only if clocks drift. A member stores its revision for the next start, but the newest key
has the same revision. The queue of a peer connection is bounded, but only its own tests fill it.
"""

import importlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from kvstore.testing.simulation.machines.random_config import RandomConfig
from tests.mutants.patches import Patches

TOPICS: Final = ("elections", "log", "members", "reads", "node", "peer", "storage", "mvcc", "txn",
                 "watch", "lease", "server", "client_port", "users", "scheduling",
                 "identity", "recoveries", "rollbacks", "queues", "displacement")  # fmt: skip
"""Modules of this package that contain mutants."""


@dataclass(frozen=True, slots=True)
class Sim:
    """Plan for finding a mutant with the simulation; see `tests.mutants.written.find`."""

    members: int = 3
    changes: bool = False
    """Whether members are added and removed."""
    chaos_s: float = 20.0
    """Virtual seconds of faults."""
    faults: tuple[str, ...] = ()
    """The only kinds of faults to inject. If empty, the seed draws them."""
    every_s: float = 0.4
    """Mean pause between these faults."""
    clients: int = -1
    """The number of clients; -1: drawn. Fewer clients make a seed cheaper."""
    transactors: int = 1
    """The number of clients that send requests on many keys (`jepsen.simulator.requests`)."""
    watchers: int = -1
    """The number of watchers; -1: the default."""
    crash_at_votes: bool = False
    """Whether members crash around the time when their vote becomes durable."""
    files: bool = False
    """Whether every seed uses real files, instead of one in four."""
    adversary: str = ""
    """A function of `adversaries`, which replaces random faults and all clients."""
    around: RandomConfig | None = None
    """The run's configuration; None: drawn from the seed."""
    pre_vote: bool = True
    """Raft's pre-vote. Without it, many more candidates compete in one term."""
    mistakes: tuple[str, ...] = ()
    """Names from `simulator.operator_errors`. If set, only `members` and `seeds` also apply."""
    seeds: int = 300
    """Maximum number of seeds."""
    contenders: int = 0
    """Clients of the Lock service, and as many of the Election service."""


@dataclass(frozen=True, slots=True)
class Chaos:
    """Plan for finding a mutant with chaos on real processes."""

    workloads: tuple[str, ...]
    faults: tuple[str, ...]
    seconds: float = 20.0
    """Seconds of faults in each run."""
    size: int = 3
    fault_s: float = 2.0
    pause_s: float = 1.0
    flags: tuple[str, ...] = ()
    runs: int = 3


def aimed(adversary: str) -> Sim:
    return Sim(adversary=adversary, clients=0, transactors=0, watchers=0, pre_vote=False)


@dataclass(frozen=True, slots=True)
class Power:
    """Plan for finding a mutant with power cuts."""

    cuts: int = 15
    size: int = 3


@dataclass(frozen=True, slots=True)
class Mutant:
    """One broken server.

    Attributes:
        breaks: the promise that it breaks.
        item: the semantics item, scenario of tests/regressions, or section of the Raft paper.
        caught_by: findings that count as a catch: names of invariants (`find.INVARIANTS`), or
            ``checker: kind of finding``. Other findings do not count.
        hunt: the plan for finding it.
    """

    name: str
    topic: str
    breaks: str
    item: str
    caught_by: tuple[str, ...]
    hunt: Sim | Chaos | Power
    patch: Callable[[Patches], None]

    @contextmanager
    def applied(
        self, on_first_call: Callable[[str], None] = lambda name: None
    ) -> Iterator[Patches]:
        """Apply the mutant's patches to this process while the context is open."""
        patches = Patches(on_first_call)
        try:
            self.patch(patches)
            yield patches
        finally:
            patches.undo()


_MUTANTS: Final[dict[str, Mutant]] = {}


def mutant(
    breaks: str,
    item: str,
    *caught_by: str,
    hunt: Sim | Chaos | Power | None = None,
) -> Callable[[Callable[[Patches], None]], Callable[[Patches], None]]:
    """Register the function as a mutant under its own name, with dashes."""

    def register(patch: Callable[[Patches], None]) -> Callable[[Patches], None]:
        name = patch.__name__.replace("_", "-")
        assert name not in _MUTANTS, name
        topic = patch.__module__.rpartition(".")[2]
        _MUTANTS[name] = Mutant(name, topic, breaks, item, caught_by, hunt or Sim(), patch)
        return patch

    return register


def mutants() -> dict[str, Mutant]:
    """Return all mutants by name, topic by topic."""
    for topic in TOPICS:
        importlib.import_module(f"tests.mutants.written.{topic}")
    order = {topic: number for number, topic in enumerate(TOPICS)}
    return dict(sorted(_MUTANTS.items(), key=lambda pair: order[pair[1].topic]))
