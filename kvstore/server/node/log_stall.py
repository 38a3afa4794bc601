"""Keeps a leader whose disk hangs from blocking the cluster.

Writes of the log do not block this member, so it would go on with heartbeats. But it would never
apply an entry again: it would renew no new lease, and reach no new member. So it hands over, if the
others can elect a successor. If they cannot, it stays, and still serves reads and renewals.
"""

from __future__ import annotations

import logging

from raft import Raft

log = logging.getLogger("member")


class LogStall:
    """Detects a hung WAL write."""

    def __init__(self, raft: Raft, request_timeout_s: float, election_s: float) -> None:
        self._raft = raft
        # Give up after the request timeout: by then, an election delays no waiting request.
        self._limit_s = request_timeout_s
        self._limit = max(1, round(raft.config.election_tick * request_timeout_s / election_s))
        self._ticks = 0
        # Counted apart, because disks that have stalled together do not recover in the same tick.
        self._ticks_with_successor = 0

    @property
    def is_stalled(self) -> bool:
        return self._ticks >= self._limit

    def write_ended(self) -> None:
        self._ticks = self._ticks_with_successor = 0

    def tick(self) -> None:
        """Count a tick during a write. As leader, hand over to a voter whose disk is ahead."""
        self._ticks += 1
        if self._ticks == self._limit:
            log.error(
                "a write of the log has not ended in %.0f s. Check this member's disk. If that has"
                " failed, stop this member and run `kvstore status`",
                self._limit_s,
            )
        if successor := self._successor():
            self._ticks_with_successor += 1
            if self._ticks_with_successor >= self._limit and not self._raft.transferee:
                self._raft.transfer_leadership(successor)

    def _successor(self) -> int:
        """Return a voter that could be elected without this leader's disk, or 0."""
        raft, progress = self._raft, self._raft.tracker.progress
        if raft.leader != raft.id:
            return 0
        heard = [i for i in raft.conf_state.voters if i != raft.id and progress[i].is_heard]
        ahead = [i for i in heard if progress[i].match > progress[raft.id].match]
        # These can vote too. They lag because their snapshot has to come from this disk.
        await_snapshot = [i for i in heard if progress[i].pending_snapshot]
        can_elect = raft.tracker.quorum_value(dict.fromkeys(ahead + await_snapshot, 1))
        return max(ahead, key=lambda i: progress[i].match, default=0) if can_elect else 0
