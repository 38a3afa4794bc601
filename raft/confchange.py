"""Membership changes (section 6): the change, its encoding, and the resulting configuration.

Pure functions on `ConfState`. A change of one member is applied directly, because the majorities
before and after it overlap (thesis 4.1). A change of several members goes through a joint
configuration (thesis 4.3).

Bytes of an encoded ConfChange, big-endian:

    0       u8   transition (Transition)
    1       u16  number of changes
    3       ...  for each change: u8 type (ConfChangeType), u64 member id
    then    ...  context, to the end
"""

import struct
from dataclasses import dataclass
from enum import IntEnum

from raft.types import ConfState, RaftError

_HEAD = struct.Struct(">BH")
_CHANGE = struct.Struct(">BQ")

MAX_CHANGES = 1024
"""Maximum number of members in one change."""


class ConfChangeType(IntEnum):
    ADD_VOTER = 0
    ADD_LEARNER = 1
    REMOVE = 2


class Transition(IntEnum):
    """How to get to the new configuration."""

    AUTO = 0
    """Directly if one member changes, otherwise like JOINT_IMPLICIT."""
    JOINT_IMPLICIT = 1
    """Through a joint configuration that the leader ends by itself."""
    JOINT_EXPLICIT = 2
    """Through a joint configuration that stays until someone proposes an empty ConfChange."""


@dataclass(slots=True, frozen=True)
class ConfChange:
    """Changes to the configuration, in order. An empty change ends a joint configuration."""

    changes: tuple[tuple[ConfChangeType, int], ...] = ()
    transition: Transition = Transition.AUTO
    context: bytes = b""
    """Data for the state machine. Raft does not read it."""


class ConfChangeError(RaftError):
    """The change is not valid for the current configuration, which stays unchanged."""


def encode(change: ConfChange) -> bytes:
    """Encode a change. Raises ValueError for ids outside 1..2**64-1 or over MAX_CHANGES changes."""
    if len(change.changes) > MAX_CHANGES:
        raise ValueError(f"{len(change.changes)} changes are more than {MAX_CHANGES}")
    parts = [_HEAD.pack(change.transition, len(change.changes))]
    for kind, member in change.changes:
        if not 0 < member < 1 << 64:
            raise ValueError(f"member id {member} is not in 1..2**64-1")
        parts.append(_CHANGE.pack(kind, member))
    parts.append(change.context)
    return b"".join(parts)


def decode(data: bytes) -> ConfChange:
    """Decode a change. Raises ValueError for bytes that `encode` cannot have produced."""
    if len(data) < _HEAD.size:
        raise ValueError("conf change is shorter than its header")
    transition, count = _HEAD.unpack_from(data)
    stop = _HEAD.size + count * _CHANGE.size
    if count > MAX_CHANGES or len(data) < stop:
        raise ValueError(f"conf change with {count} changes is damaged")
    changes = []
    for kind, member in _CHANGE.iter_unpack(data[_HEAD.size : stop]):
        if member == 0:
            raise ValueError("conf change names member id 0")
        changes.append((ConfChangeType(kind), member))
    return ConfChange(tuple(changes), Transition(transition), bytes(data[stop:]))


def changed(conf: ConfState, change: ConfChange) -> ConfState:
    """Return the configuration after `change`. Removing an absent member or adding a present one is
    not an error. Raises ConfChangeError if no voter would remain, if a joint configuration must end
    first, or if there is no joint configuration to end."""
    if not change.changes:
        return _leave_joint(conf)
    if conf.voters_outgoing:
        raise ConfChangeError("the configuration is joint")
    joint = change.transition is not Transition.AUTO or len(change.changes) > 1
    voters = set(conf.voters)
    learners = set(conf.learners)
    learners_next = set[int]()
    outgoing = set(voters) if joint else set[int]()
    for kind, member in change.changes:
        voters.discard(member)
        learners.discard(member)
        learners_next.discard(member)
        if kind is ConfChangeType.ADD_VOTER:
            voters.add(member)
        elif kind is ConfChangeType.ADD_LEARNER:
            # An outgoing voter cannot be a learner as well. It becomes one when the joint
            # configuration ends.
            (learners_next if member in outgoing else learners).add(member)
    if not voters:
        raise ConfChangeError("no voter would remain")
    assert not (voters | outgoing) & learners and learners_next <= outgoing
    return ConfState(
        tuple(sorted(voters)),
        tuple(sorted(outgoing)),
        tuple(sorted(learners)),
        tuple(sorted(learners_next)),
        joint and change.transition is not Transition.JOINT_EXPLICIT,
    )


def _leave_joint(conf: ConfState) -> ConfState:
    if not conf.voters_outgoing:
        raise ConfChangeError("the configuration is not joint")
    learners = tuple(sorted({*conf.learners, *conf.learners_next}))
    return ConfState(voters=conf.voters, learners=learners)
