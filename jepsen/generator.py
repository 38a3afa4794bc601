"""Draws the order and overlap of the faults in a test of the server.

Faults come in rounds. The faults of a round overlap, and share no `Resource`. After each round the
cluster must be whole again, so a correct server survives any schedule.
"""

import math
from collections.abc import Collection, Iterator, Sequence
from random import Random
from typing import Final

from kvstore.nemesis.kind import Kind, Resource

Round = list[Kind]

FAMILIES = ("kill-leader", "pause", "isolate-leader", "add-member", "failing-sync")
"""One fault of each family. A run that requires one repeats it if it had no effect."""
STAND_INS = {"failing-sync": ("torn-log", "slow-disk")}
"""Fault -> those of its family that need no compiler or privilege, the best first."""
IN_EVERY_RUN = (
    *FAMILIES,
    "kill-all",
    "terminate",
    "unseat-leaders",
    "slow-links",
    "kill-in-defragment",
    "kill-in-compact",
    "kill-in-change",
    "kill-in-snapshot",
    "lag-follower",
    "stall-leader",
    "wake-leader",
    "replace-failing",
)
"""The faults that every run of the default length includes. It draws others as time allows."""
HARM_A_DISK = ("full-disk", "torn-log", "damaged-backend", "damaged-log")
"""A default run includes one of these."""
RACES = ("kill-in-defragment", "kill-in-compact", "kill-in-change", "wake-leader")
"""The aimed faults that take little time. A default run repeats them, because each try hits
another moment of the work."""
_OVERLAP_SHARES: Final = {
    Resource.PEER_LINKS: 0.5,
    Resource.CLIENT_LINKS: 0.25,
    Resource.STORE: 0.5,
}
"""Share of the rounds that get a further fault on a resource, if it is free. With more, clients
would rarely get an answer, and only answers can be wrong."""
SEEDS: Final = 10
"""So many consecutive seeds together are dealt every kind of fault."""
MIN_DEALT: Final = 3
"""The fewest kinds that a seed is dealt, beside one that harms a disk."""


def possible(required: Collection[str], kinds: Sequence[Kind]) -> set[str]:
    """Return the required faults that are among `kinds`, and stand-ins for the others."""
    names = {kind.name for kind in kinds}
    choices = ([n for n in (name, *STAND_INS.get(name, ())) if n in names] for name in required)
    return {choice[0] for choice in choices if choice}


def dealt(seed: int, kinds: Sequence[Kind], required: Collection[str]) -> list[str]:
    """Return the faults that a default run owes beside the `required` ones.

    Each seed continues in a fixed order where the previous one has stopped. Independent draws would
    leave some kinds out for dozens of runs.
    """
    names = sorted(kind.name for kind in kinds if kind.name not in required)
    Random("deal").shuffle(names)  # mixes the families
    on_disks = [name for name in names if name in HARM_A_DISK]
    others = [name for name in names if name not in HARM_A_DISK]
    share = max(MIN_DEALT, math.ceil(len(others) / SEEDS))
    return [*_deal(on_disks, seed, 1), *_deal(others, seed, share)]


def _deal(names: Sequence[str], seed: int, share: int) -> list[str]:
    positions = range(seed * share, seed * share + min(share, len(names)))
    return [names[position % len(names)] for position in positions]


def rounds(
    kinds: Sequence[Kind], random: Random, required: Collection[str], *, overlap: bool
) -> Iterator[Round]:
    """Yield rounds forever. Each pass covers all kinds, starting with the `required` ones."""
    while kinds:
        waiting = sorted(random.sample(kinds, len(kinds)), key=lambda k: k.name not in required)
        while waiting:
            chosen = [waiting.pop(0)]
            for resource, share in _OVERLAP_SHARES.items() if overlap else ():
                if resource in chosen[0].holds or random.random() >= share:
                    continue
                candidates = [*waiting, *random.sample(kinds, len(kinds))]
                suitable = [k for k in candidates if k.holds == resource and not k.takes_long]
                chosen += suitable[:1]
            waiting = [kind for kind in waiting if kind not in chosen[1:]]
            yield sorted(chosen, key=lambda kind: kind.holds.value)
