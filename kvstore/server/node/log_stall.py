"""Keeps a leader whose disk hangs from blocking the cluster.

Writes of the log do not block this member, so it would go on with heartbeats. But it would never
apply an entry again: it would renew no new lease, and reach no new member. So it hands over. But if
too many other disks hang as well, nobody could be elected: it stays, and serves reads and renewals.
"""

from __future__ import annotations

import logging
from typing import Final

from raft import Raft

log = logging.getLogger("member")

BEHIND_SHARE: Final = 1 / 3
"""Share of the request timeout for which one write may leave a leader behind its successor. The
first renewal of a lease waits for up to two writes of the leader, and must not time out."""


class LogStall:
    """Detects a hung WAL write."""

    def __init__(self, raft: Raft, request_timeout_s: float, election_s: float) -> None:
        self._raft = raft
        self._limit_s = request_timeout_s
        self._limit = max(1, round(raft.config.election_tick * request_timeout_s / election_s))
        self._ticks = 0
        # Counted apart, because disks that have stalled together do not recover in the same tick.
        self._ticks_behind = 0

    @property
    def is_stalled(self) -> bool:
        return self._ticks >= self._limit

    def write_ended(self) -> None:
        self._ticks = self._ticks_behind = 0

    def tick(self) -> None:
        """Count a tick during a write. As leader, hand over to a voter whose disk is ahead."""
        self._ticks += 1
        if self._ticks == self._limit:
            log.error(
                "a write of the log has not ended in %.0f s. Check this member's disk. If that has"
                " failed, stop this member and run `kvstore status`",
                self._limit_s,
            )
        raft, successor = self._raft, self._successor()
        if not successor:
            return
        self._ticks_behind += 1
        # If the others do not commit by themselves, their election may have to wait for this disk.
        others_commit = raft.commit_index > raft.log.stable_index
        is_due = self._ticks_behind >= BEHIND_SHARE * self._limit
        if is_due and (others_commit or self.is_stalled) and not raft.transferee:
            raft.transfer_leadership(successor)

    def _successor(self) -> int:
        """Return a voter whose disk is ahead; 0 if every quorum includes a disk that is not."""
        raft, progress = self._raft, self._raft.tracker.progress
        if raft.leader != raft.id:
            return 0
        others = {i: progress[i] for i in raft.conf_state.voters if i != raft.id}
        ahead = [i for i, pr in others.items() if pr.is_heard and pr.match > raft.log.stable_index]
        # These may be cut off from this member alone, or wait for a snapshot from its disk.
        may_work = [i for i, pr in others.items() if not pr.is_heard or pr.pending_snapshot]
        may_elect = raft.tracker.quorum_value(dict.fromkeys(ahead + may_work, 1))
        return max(ahead, key=lambda i: others[i].match, default=0) if may_elect else 0
