"""The faults of a run, one at a time, as a function of its seed.

Each step has its own random numbers, so it stays the same when `--steps` leaves others out.
"""

import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from random import Random
from typing import Final, NamedTuple

from kvstore.cluster.proxies.rpcs.activity import Activity, Need
from kvstore.nemesis.catalogue import FAULTS, FOR_CONTROLLERS, IN_FRONT
from kvstore.nemesis.faults import recovery
from kvstore.nemesis.kind import Kind
from kvstore.nemesis.steps import Step, timed

Catalogue = Mapping[str, Kind]
AIMED_EVERY: Final = 3
"""How many ordinary faults come between two repeats of a fault that is aimed at a call site."""
EARLY: Final = 0.25
"""The early fraction of each round, into which faults on calls, watches and leases are shuffled."""
FIRST: Final = (
    "cut-watch",
    "compact-watch",
    "fail-release",
    "expire-lease",
    "lose-answer",
    "fail-reload",
    "expire-lease+fail",
    "expire-tokens",
    "fail",
    "cut-watch+fail",
    "expire-tokens+fail",
    "kill",
)
"""The default faults that find the most bugs, which run first. Of the member faults, only `kill`
often finds one. `cut-watch` precedes `compact-watch`, which can end a watch permanently."""
HELD: Final = (Need.WATCH, Need.LEASE, Need.LEASED_KEY, Need.LOGIN)
"""The things that a program holds, which a fault can take away permanently."""


class Timed(NamedTuple):
    """A scheduled fault, with the pause before it and its base duration `usual_s`."""

    number: int
    name: str
    pause_s: float
    usual_s: float

    @property
    def step(self) -> Step:
        return Step(self.number, self.name)


def steps(
    seed: int,
    names: Sequence[str],
    fault_s: float,
    pause_s: float,
    catalogue: Catalogue = FAULTS,
    first: Sequence[str] = (),
) -> Iterator[Timed]:
    """Yield steps without end, numbered from 1.

    Each round has every fault once, but aimed faults more often, since each tries one call site.
    Faults in `first` and on kube-apiserver's requests come first. Those on calls, watches and
    leases tend to follow, since the rest often leave a program untouched.
    """
    random = Random(seed)
    numbers = itertools.count(1)
    aimed = [kind.name for kind in _kinds(names, catalogue) if kind.aimed]
    others = [name for name in names if name not in aimed]
    while names:
        order = sorted(others, key=lambda n: random.uniform(0, EARLY if catalogue[n].needs else 1))
        if catalogue is FOR_CONTROLLERS:
            order.sort(key=lambda name: name not in IN_FRONT)
        order.sort(key=lambda name: first.index(name) if name in first else len(first))
        for kind in _kinds(others, catalogue):
            if kind.after in order[(at := order.index(kind.name)) :]:
                order.remove(kind.after)
                order.insert(at, kind.after)
        for start in range(0, len(order) or 1, AIMED_EVERY):
            for name in (
                *order[start : start + 1],
                *aimed,
                *order[start + 1 : start + AIMED_EVERY],
            ):
                pause, seconds = (random.uniform(0.75, 1.25) * mean for mean in (pause_s, fault_s))
                yield Timed(next(numbers), name, pause, seconds)


def chosen(all_steps: Iterable[Timed], wanted: Sequence[Step]) -> list[Timed]:
    """Return the wanted steps. Each one's name overrides the fault that the seed drew."""
    names = timed(wanted)
    first = itertools.islice(all_steps, max(names, default=0))
    return [s._replace(name=names[s.number]) for s in first if s.number in names]


def lasting(names: Sequence[str], activity: Activity) -> list[str]:
    """Return the faults that can take away what the program holds, the likeliest to do so first."""
    kinds = (FAULTS[name] for name in dict.fromkeys([*FIRST, *names]) if name in names)
    usable = (kind for kind in kinds if kind.needs in HELD and not kind.lacking(activity))
    # Each plain fault comes before any that also fails the recovery from it.
    return [kind.name for kind in sorted(usable, key=lambda kind: kind in recovery.KINDS)]


def closing(names: Sequence[str], catalogue: Catalogue) -> list[Kind]:
    """Return the faults that are repeated at the end of a controller's run, in their order.

    Any other fault can make a controller relist or restart, which would repair their damage.
    """
    last = sorted((k for k in _kinds(names, catalogue) if k.closing), key=lambda k: k.closing)
    return last if len(set(names)) > 1 else []


def closing_start(names: Sequence[str], catalogue: Catalogue) -> int:
    """Return the index of the first closing fault in a controller's steps, or their length."""
    start = len(names)
    for kind in reversed(closing(names, catalogue)):
        if start > 1 and names[start - 1] == kind.name:
            start -= 1
    return start


def _kinds(names: Iterable[str], catalogue: Catalogue) -> list[Kind]:
    return [catalogue[name] for name in names]
