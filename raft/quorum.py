"""Majority arithmetic for single and joint configurations.

Pure functions on plain ids and numbers. The caller looks the numbers up, so the same function
serves match indexes and ReadIndex rounds.
"""

from collections.abc import Mapping, Sequence
from enum import Enum


class VoteResult(Enum):
    PENDING = "pending"
    LOST = "lost"
    WON = "won"


def majority_value(values: list[int]) -> int:
    """Return the largest v such that a majority of `values` is >= v. Sorts `values`, which must not
    be empty, in place."""
    assert values, "a majority of no values"
    values.sort()
    return values[(len(values) - 1) // 2]


def majority_vote(voters: Sequence[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return the result among `voters`, ignoring votes by others. Without voters the poll is won,
    so the empty outgoing half of a simple configuration agrees with everything."""
    if not voters:
        return VoteResult.WON
    needed = len(voters) // 2 + 1
    granted = missing = 0
    for voter in voters:
        vote = votes.get(voter)
        if vote is None:
            missing += 1
        elif vote:
            granted += 1
    if granted >= needed:
        return VoteResult.WON
    return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST


def joint_vote(
    voters: Sequence[int], outgoing: Sequence[int], votes: Mapping[int, bool]
) -> VoteResult:
    """Return the result of a joint poll: both halves must win, one lost half loses (section 6)."""
    first = majority_vote(voters, votes)
    second = majority_vote(outgoing, votes)
    if first is second:
        return first
    if VoteResult.LOST in (first, second):
        return VoteResult.LOST
    return VoteResult.PENDING
