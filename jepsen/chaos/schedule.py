"""Draws the order and overlap of the faults in a test of the server.

Faults come in rounds. The faults of a round overlap, and share no `Resource`. After each round the
cluster must be whole again, so a correct server survives any schedule.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from random import Random
from typing import Final

from jepsen.chaos.faults import STAND_INS
from jepsen.chaos.faults.base import Fault, Resource

Round = list[type[Fault]]

_OVERLAP_SHARES: Final = {
    Resource.PEER_LINKS: 0.5,
    Resource.CLIENT_LINKS: 0.25,
    Resource.STORE: 0.5,
}
"""Share of the rounds that get a further fault on a resource, if it is free. With more, clients
would rarely get an answer, and only answers can be wrong."""


def possible(required: Collection[str], kinds: Sequence[type[Fault]]) -> set[str]:
    """Return the required faults that are among `kinds`, and stand-ins for the others."""
    names = {kind.name for kind in kinds}
    choices = ([n for n in (name, *STAND_INS.get(name, ())) if n in names] for name in required)
    return {choice[0] for choice in choices if choice}


def rounds(
    kinds: Sequence[type[Fault]], random: Random, required: Collection[str], *, overlap: bool
) -> Iterator[Round]:
    """Yield rounds forever. Each pass covers all kinds, starting with the `required` ones."""
    while kinds:
        waiting = sorted(random.sample(kinds, len(kinds)), key=lambda k: k.name not in required)
        while waiting:
            chosen = [waiting.pop(0)]
            for resource, share in _OVERLAP_SHARES.items() if overlap else ():
                if resource in chosen[0]._resources or random.random() >= share:
                    continue
                candidates = [*waiting, *random.sample(kinds, len(kinds))]
                suitable = [k for k in candidates if k._resources == resource and not k.takes_long]
                chosen += suitable[:1]
            waiting = [kind for kind in waiting if kind not in chosen[1:]]
            yield sorted(chosen, key=lambda kind: kind._resources.value)
