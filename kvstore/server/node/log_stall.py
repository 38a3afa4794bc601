"""Keeps a member whose disk hangs from blocking the cluster.

Writes of the log do not block a member, so it goes on with heartbeats. As leader, it would never
apply an entry again: it would renew no new lease, and reach no new member. So it hands over. As
follower, it would keep a leader in office that is cut off from the working disks. So it reports the
stall in its heartbeat responses, and the leader ignores those.

Neither happens if every quorum includes a hanging disk. Nobody could be elected then, and the
leader still serves reads and renewals.
"""

from __future__ import annotations

import logging
from collections.abc import Container
from typing import Final

from raft import Message, MessageKind, Raft

log = logging.getLogger("member")

BEHIND_SHARE: Final = 1 / 2
"""Share of the request timeout for which one write may leave a leader behind its successor. The
first renewal of a lease waits for up to two writes of the leader, and must not time out."""


class LogStall:
    """Detects a hung WAL write, and tracks the followers that report one."""

    def __init__(self, raft: Raft, request_timeout_s: float, election_s: float) -> None:
        self.is_stalled = False
        self._raft = raft
        self._limit_s = request_timeout_s
        self._limit = max(1, round(raft.config.election_tick * request_timeout_s / election_s))
        self._ticks = 0
        # Counted apart, because disks that have stalled together do not recover in the same tick.
        self._ticks_behind = 0
        self._stalled_followers: set[int] = set()

    def write_ended(self) -> None:
        self._ticks, self._ticks_behind, self.is_stalled = 0, 0, False

    def leader_changed(self) -> None:
        self._stalled_followers.clear()

    def tick(self) -> None:
        """Count a tick during a write. As leader, hand over to a voter whose disk is ahead."""
        self._ticks += 1
        if self._ticks == self._limit:
            self.is_stalled = True
            log.error(
                "a write of the log has not ended in %.0f s. Check this member's disk. If that has"
                " failed, stop this member and run `kvstore status`",
                self._limit_s,
            )
        raft, successor = self._raft, self._successor()
        if not successor:
            return
        self._ticks_behind += 1
        # Only PreVote ends an election among slow disks, and it should not need this disk.
        is_election_certain = raft.config.pre_vote and raft.commit_index > raft.log.stable_index
        is_due = self._ticks_behind >= BEHIND_SHARE * self._limit
        if is_due and (is_election_certain or self.is_stalled):
            raft.transfer_leadership(successor)

    def report_in(self, messages: list[Message]) -> None:
        """Report a stall as `reject` in heartbeat responses. Raft itself ignores that field."""
        for message in messages:
            if message.kind == MessageKind.HEARTBEAT_RESPONSE:
                message.reject = True

    def note_response(self, response: Message) -> bool:
        """Note whether a heartbeat response reports a stall. Return whether to pass it to Raft."""
        if not response.reject or not self._raft.tracker.is_voter(response.from_):
            self._stalled_followers.discard(response.from_)
            return True
        self._stalled_followers.add(response.from_)
        own = {self._raft.id} if self.is_stalled else set()
        return not self._is_quorum_without(self._stalled_followers | own)

    def _successor(self) -> int:
        """Return a voter whose disk is ahead; 0 if every quorum includes a disk that is not."""
        raft, progress = self._raft, self._raft.tracker.progress
        if raft.leader != raft.id:
            return 0
        # A silent voter may be cut off from this member alone, and a snapshot waits for this disk.
        heard = [i for i in raft.conf_state.voters if progress[i].is_heard]
        ahead = [i for i in heard if progress[i].match > raft.log.stable_index]
        slow = {i for i in heard if i not in ahead and not progress[i].pending_snapshot}
        may_elect = self._is_quorum_without({raft.id, *slow, *self._stalled_followers})
        return max(ahead, key=lambda i: progress[i].match, default=0) if may_elect else 0

    def _is_quorum_without(self, members: Container[int]) -> bool:
        tracker = self._raft.tracker
        return bool(tracker.quorum_value({i: 1 for i in tracker.voters() if i not in members}))
