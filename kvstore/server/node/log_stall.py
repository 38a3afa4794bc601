"""Keeps a member whose disk hangs from blocking the cluster.

Writes of the log do not block this member, so it would go on with heartbeats. As leader, it would
then never apply an entry again: it would renew no new lease, and reach no new member. As follower,
it would keep a leader in office that can commit nothing, so that nobody reports the lost quorum.
"""

from __future__ import annotations

import logging

from raft import Message, MessageKind, Raft

log = logging.getLogger("member")

_LIVENESS_MESSAGES = {
    MessageKind.HEARTBEAT_RESPONSE,
    MessageKind.PRE_VOTE,
    MessageKind.PRE_VOTE_RESPONSE,
}
"""Messages that make this member look healthy, and are sent without waiting for its disk."""


class LogStall:
    """Detects a hung WAL write. The member resets `ticks` whenever a write completes."""

    def __init__(self, raft: Raft, request_timeout_s: float, election_s: float) -> None:
        self.ticks = 0
        self._raft = raft
        # Give up after the request timeout: by then, an election delays no waiting request.
        self._limit_s = request_timeout_s
        self._limit = max(1, round(raft.config.election_tick * request_timeout_s / election_s))

    def tick(self) -> None:
        """Count a tick during a write. As leader, hand over to a voter whose disk is ahead."""
        self.ticks += 1
        if self.ticks == self._limit:
            log.error(
                "a write of the log has not ended in %.0f s, so this member leaves the cluster to"
                " the others. Check its disk. If that has failed, stop this member and replace it",
                self._limit_s,
            )
        raft = self._raft
        if self.ticks < self._limit or raft.leader != raft.id or raft.transferee:
            return
        progress = raft.tracker.progress
        active = [i for i in raft.conf_state.voters if progress[i].is_heard]
        best_voter = max(active, key=lambda i: progress[i].match, default=raft.id)
        if progress[best_voter].match > progress[raft.id].match:
            raft.transfer_leadership(best_voter)

    def without_liveness_messages(self, messages: list[Message]) -> list[Message]:
        if self.ticks < self._limit:
            return messages
        return [each for each in messages if each.kind not in _LIVENESS_MESSAGES]
