"""Finds the members that a fault is aimed at."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Final

from kvstore.testing.faults.injection import FaultMissed, Target
from kvstore.testing.processes import NotInTime

if TYPE_CHECKING:
    from kvstore.testing.cluster import Cluster


ELECTION_S: Final = 15.0
"""Longest wait for a leader, seconds."""


def resolve(self: Cluster, *targets: Target) -> list[int]:
    """Return the number of each target: a number, a name, "leader" or "follower".

    Each "follower" is a different one, and none that the other targets name. Raises ValueError for
    an unknown member, and FaultMissed if no member has the role.
    """
    by_name = {member.name: number for number, member in enumerate(self.members)}
    leader = functools.cache(lambda: require_leader(self))
    named = [by_name.get(each, each) if isinstance(each, str) else each for each in targets]
    numbers: list[int] = []
    for target in named:
        if not isinstance(target, str):
            self._require(target)
            numbers.append(target)
        elif target == "leader":
            numbers.append(leader())
        elif target == "follower":
            taken = [leader(), *named, *numbers]
            free = [number for number in self.followers() if number not in taken]
            if not free:
                raise FaultMissed("no follower is left that runs and reaches the leader")
            numbers.append(free[0])
        else:
            known = ", ".join(by_name)
            raise ValueError(f"there is no member {target!r}: use {known}, leader or follower")
    return numbers


def require_leader(cluster: Cluster) -> int:
    """Return the leader, waiting for an election if necessary. Raises FaultMissed."""
    try:
        return cluster.leader(ELECTION_S)
    except NotInTime:
        raise FaultMissed("the cluster has no leader that a majority follows") from None
