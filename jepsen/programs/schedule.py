"""The faults of a run, one at a time, as a function of its seed.

Each step has its own random numbers, so it stays the same when `--steps` leaves others out.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from random import Random
from typing import Final, NamedTuple

from jepsen.chaos.faults import FOR_CONTROLLERS, FOR_PROGRAMS, IN_FRONT, Fault
from jepsen.chaos.faults.catalogue import kind_of
from kvstore.testing.kinds import kubernetes_kinds
from kvstore.testing.kinds.kind import Kind
from kvstore.testing.kinds.steps import Step

Catalogue = Mapping[str, type[Fault]]
AIMED_EVERY: Final = 3
"""The number of other faults between two aimed faults of one kind."""
EARLY: Final = 0.25
"""Share of the faults on members and links that come among those on calls, watches and leases."""
FIRST: Final = (
    *("cut-watch", "compact-watch", "fail-release", "expire-lease"),
    *("lose-answer", "fail-reload", "expire-lease+fail", "expire-tokens", "fail"),
    *("cut-watch+fail", "expire-tokens+fail", "kill"),
)
"""The default faults that find most bugs. Of the faults on members, only `kill` often finds
one. A compaction can end a watch for good, so the cut comes before it."""


class Timed(NamedTuple):
    """A step after a pause. `usual_s` is the time that a fault of the usual length lasts."""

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
    catalogue: Catalogue = FOR_PROGRAMS,
    first: Sequence[str] = (),
) -> Iterator[Timed]:
    """Yield steps without end, numbered from 1.

    Every kind comes once before any is repeated. Only the aimed ones come more often, since each
    tries one call site. Faults that hit calls, watches and leases tend to come early:
    the others often leave a program untouched. Those in front of kube-apiserver always do,
    and so do those in `first`.
    """
    random, numbers = Random(seed), itertools.count(1)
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
    """Return the steps with these numbers. A named step keeps its kind of fault in any release."""
    names = dict(wanted)
    first = itertools.islice(all_steps, max(names, default=0))
    return [s._replace(name=names[s.number] or s.name) for s in first if s.number in names]


def closing(names: Sequence[str], catalogue: Catalogue = FOR_PROGRAMS) -> list[Kind]:
    """Return the kinds that come once more at the end, in an order in which none repairs another.

    What they break can last for good, and a check can only say so if no later fault mends it.
    """
    kinds = _kinds(names, catalogue)
    last = sorted((kind for kind in kinds if kind.closing), key=lambda kind: kind.closing)
    if catalogue is FOR_CONTROLLERS:
        # Any fault can cost a controller a watch or its Lease, and so make it start afresh.
        return (
            [kind for kind in last if kind.name in kubernetes_kinds.KINDS]
            if len(set(names)) > 1
            else []
        )
    return last if any(kind.repairs for kind in kinds) and len(kinds) > 1 else []


def closing_start(names: Sequence[str], catalogue: Catalogue) -> int:
    """Return the index of the first closing fault in a controller's steps, or their length."""
    start = len(names)
    for kind in reversed(closing(names, catalogue) if catalogue is FOR_CONTROLLERS else []):
        if start > 1 and names[start - 1] == kind.name:
            start -= 1
    return start


def _kinds(names: Iterable[str], catalogue: Catalogue) -> list[Kind]:
    """Leave out the faults that are made for testing the server."""
    return [kind for name in names if (kind := kind_of(catalogue[name]))]
