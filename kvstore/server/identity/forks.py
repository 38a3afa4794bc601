"""Detects forks by comparing this member's committed entries with a connecting peer's.

If a majority of the data directories is rolled back, it commits other entries than the remaining
members have: the log has forked. Of two members, only the one with the higher commit index holds
both entries to compare. So each introduction carries the sender's last committed entry, and also
the sender's entry at the commit index that the receiver reported last.
"""

from typing import Final

from kvstore.server.identity.values import Introduction, Relation
from kvstore.server.identity.view import View
from kvstore.server.membership.terms import Position, differ

MAX_REMEMBERED: Final = 64
"""Maximum number of peers to remember, because any caller can make up member ids."""


class ForkDetector:
    """Remembers the commit index that each peer reported last."""

    def __init__(self) -> None:
        self._peer_commit_index: dict[int, int] = {}

    def entry_requested_by(self, view: View, peer: int) -> Position | None:
        index = self._peer_commit_index.get(peer)
        return None if index is None else committed_at(view, index)

    def compare(self, view: View, peer: int, theirs: Introduction) -> Relation:
        """Compare the logs. Return UNKNOWN if the peer is ahead and sent no comparable entry."""
        self._peer_commit_index.pop(peer, None)
        self._peer_commit_index[peer] = theirs.committed.log_index
        if len(self._peer_commit_index) > MAX_REMEMBERED:
            del self._peer_commit_index[next(iter(self._peer_commit_index))]
        last_shared = min(theirs.committed.log_index, view.raft.commit_index)
        peer_is_ahead = theirs.committed.log_index > last_shared
        entry = theirs.requested_entry if peer_is_ahead else theirs.committed
        own_entry = committed_at(view, entry.log_index) if entry else None
        if entry is None or own_entry is None:
            return Relation.UNKNOWN
        if differ(own_entry.term, entry.term):
            return Relation.FORKED
        return Relation.SAME_LOG if entry.log_index == last_shared else Relation.UNKNOWN


def last_committed(view: View) -> Position:
    position = committed_at(view, view.raft.commit_index)
    assert position is not None  # a log never compacts beyond its commit index
    return position


def committed_at(view: View, index: int) -> Position | None:
    """Return the `Position` at `index`; None if it is uncommitted or in a pending snapshot."""
    if index > view.raft.commit_index:
        return None
    if (term := view.raft.log.term_at(index)) is not None:
        return Position(index, term)
    return Position(index, view.cluster.terms.at(index)) if index <= view.applied_index else None
