"""Compares this member's committed entries with those of a member that introduces itself.

When a majority of the directories goes back to copies, it commits other entries than the rest has:
the history has two *branches*. Only the member that is further ahead has the entry to compare. So
each introduction names the sender's last committed entry, and also its entry at the index that the
receiver named last.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from kvstore.server.identity.values import Introduction
from kvstore.server.members.terms import Position, differ
from kvstore.server.rpc.core import Core

MAX_REMEMBERED: Final = 64
"""Most members whose index is remembered: the ids are those that strangers give."""


class Branch(Enum):
    """Where another member is."""

    SAME = auto()
    """The entries that one of the two has committed begin with those of the other."""
    OTHER = auto()
    UNKNOWN = auto()
    """It is ahead, and has yet to answer. It refuses this member if they differ."""


class Branches:
    """See the module docstring."""

    def __init__(self, core: Core) -> None:
        self._member = core.member
        self._cluster = core.cluster
        self._named: dict[int, int] = {}
        """Member id -> the index of its last committed entry, as of its last introduction."""

    def committed(self) -> Position | None:
        return self._entry(self._member.raft.commit_index)

    def answer_to(self, peer: int) -> Position | None:
        """Return this member's committed entry at the index that another has named."""
        return self._entry(self._named[peer]) if peer in self._named else None

    def compare(self, peer: int, theirs: Introduction) -> Branch:
        if theirs.committed is None:
            return Branch.SAME  # 0.5.0 does not say
        self._named.pop(peer, None)
        self._named[peer] = theirs.committed.log_index
        if len(self._named) > MAX_REMEMBERED:
            del self._named[next(iter(self._named))]
        last_shared = min(theirs.committed.log_index, self._member.raft.commit_index)
        entry = theirs.committed if theirs.committed.log_index == last_shared else theirs.answer
        own = self._entry(entry.log_index) if entry else None
        if entry is None or own is None:
            return Branch.UNKNOWN
        if differ(own.term, entry.term):
            return Branch.OTHER
        return Branch.SAME if entry.log_index == last_shared else Branch.UNKNOWN

    def _entry(self, index: int) -> Position | None:
        """Return a committed entry, unless it is in a snapshot that is not installed yet."""
        raft = self._member.raft
        if index > raft.commit_index:
            return None
        if (term := raft.log.term_at(index)) is not None:
            return Position(index, term)
        applied = index <= self._member.applied_index
        return Position(index, self._cluster.terms.at(index)) if applied else None
