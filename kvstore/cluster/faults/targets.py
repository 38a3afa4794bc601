"""Finds the members that a fault is aimed at."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Final

from kvstore.cluster.faults.injection import FaultMissed, Target
from kvstore.cluster.processes.launch import NotInTime

if TYPE_CHECKING:
    from kvstore.cluster.faults.backend import Backend


ELECTION_S: Final = 15.0
"""How long a fault waits for a leader to be elected."""


def resolve(self: Backend, *targets: Target) -> list[int]:
    """Convert each target (a number, a name, "leader" or "follower") to a member number.

    Each "follower" resolves to a different follower, and never to one that another target names.
    Raises ValueError for an unknown member. Raises FaultMissed if there is no leader, or if no
    follower is left to choose.
    """
    by_name = {member.name: number for number, member in enumerate(self.members)}
    leader = functools.cache(lambda: require_leader(self))
    named = [by_name.get(each, each) if isinstance(each, str) else each for each in targets]
    numbers: list[int] = []
    for target in named:
        if not isinstance(target, str):
            require_members(self, target)
            numbers.append(target)
        elif target == "leader":
            numbers.append(leader())
        elif target == "follower":
            excluded = [leader(), *named, *numbers]
            candidates = [number for number in followers(self) if number not in excluded]
            if not candidates:
                raise FaultMissed("no follower is left that runs and reaches the leader")
            numbers.append(candidates[0])
        else:
            names = ", ".join(by_name)
            raise ValueError(f"there is no member {target!r}: use {names}, leader or follower")
    return numbers


def require_leader(cluster: Backend) -> int:
    """Return the leader, waiting for an election if necessary. Raises FaultMissed."""
    try:
        return cluster.leader(ELECTION_S)
    except NotInTime:
        raise FaultMissed("the cluster has no leader that a majority follows") from None


def followers(self: Backend) -> list[int]:
    leader = self.leader()
    cuts = self.links.cuts() if self.links is not None else set()
    peers = [i for i in self.numbers if i != leader and self.members[i].active]
    return [i for i in peers if cuts.isdisjoint([(i, leader), (leader, i)])]


def require_members(self: Backend, *numbers: int) -> None:
    for number in numbers:
        if number not in range(len(self.members)):
            last = len(self.members) - 1
            raise ValueError(f"number: there is no member {number}, only 0 to {last}")
