"""Chooses the followers that a thrifty leader sends to immediately. The rest get delayed batches.

A commit or a read needs only a quorum, and every further message costs two members CPU time. So the
leader asks the voters that have answered first lately. After each heartbeat it asks all once, to
find out who is fastest now. If a chosen voter stalls, the next batch (`Raft.tell_commit`) lets
another take over.

This decides only when a message leaves, never what counts as a quorum.

The trade-off: until the batch, an entry has no more copies than its commit needs, and a member that
stalls delays writes and reads once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raft.tracker import ProgressState

if TYPE_CHECKING:
    from raft.raft import Raft
    from raft.types import ConfState

MAX_BATCH_BYTES = 128 * 1024
"""Size at which a follower's delayed entries are sent without further wait."""


class Thrifty:
    """Ranks the voters by response speed, including the leader, whose disk may be the slowest."""

    __slots__ = ("_broadcast_index", "_broadcast_read", "_conf", "_readers", "_unasked", "_writers")

    def __init__(self) -> None:
        self._conf: ConfState | None = None
        self._writers: list[int] = []
        self._readers: list[int] = []
        self._broadcast_index = 0
        """The first entry after the last heartbeat. It goes to all members, to rank their speed."""
        self._broadcast_read = True
        self._unasked: list[int] = []

    def _follow_conf(self, r: Raft) -> None:
        if self._conf is not r.tracker.conf:
            self._conf = r.tracker.conf
            self._writers = r.tracker.voters()
            self._readers = r.tracker.voters()
            self._unasked = []

    def heartbeat_sent(self, r: Raft) -> None:
        """Let the next entries and the next read round go to all members."""
        self._broadcast_index = r.log.last_index + 1
        self._broadcast_read = True

    def match_rose(self, r: Raft) -> None:
        """Rank the voters again after one has acknowledged entries."""
        self._follow_conf(r)
        progress = r.tracker.progress
        self._writers.sort(key=lambda voter: -progress[voter].match)

    def spared(self, r: Raft) -> list[int]:
        """Return the followers whose entries can wait: neither the quorum nor a client needs them.

        No follower is spared while the leadership or the configuration changes.
        """
        tracker = r.tracker
        log = r.log
        if (
            r.transferee
            or log.commit_index < r.term_start
            or log.applied_index < r.pending_conf_index
            or tracker.conf.voters_outgoing
        ):
            return []
        self._follow_conf(r)
        needed = len(self._writers) // 2 + 1
        spared = []
        for member in (*self._writers, *tracker.conf.learners):
            pr = tracker.progress[member]
            if member == r.id:
                needed -= 1
            elif pr.state is not ProgressState.REPLICATE or pr.next <= log.snapshot_index:
                continue
            elif needed > 0:
                needed -= 1
            elif not (
                pr.eager
                or pr.must_ask
                or pr.forwarded > pr.sent_commit
                or pr.next <= self._broadcast_index <= log.last_index
                or log.bytes_after(pr.next - 1) >= MAX_BATCH_BYTES
            ):
                spared.append(member)
        return spared

    def round_answered(self, r: Raft) -> None:
        """Rank the voters again after one has answered a read round."""
        self._follow_conf(r)
        acks = r.read_only.acks
        self._readers.sort(key=lambda voter: -acks.get(voter, 0))

    def ask_first(self, r: Raft) -> list[int]:
        """Return the followers that get a new read round immediately."""
        self._follow_conf(r)
        followers = [voter for voter in self._readers if voter != r.id]
        needed = len(self._readers) // 2
        if self._broadcast_read or r.tracker.conf.voters_outgoing:
            self._broadcast_read = False
            needed = len(followers)
        self._unasked = followers[needed:]
        r.commit_due |= bool(self._unasked)
        return followers[:needed]

    def ask_later(self, r: Raft) -> list[int]:
        """Return the followers that `ask_first` left out, if the round is still unconfirmed."""
        self._follow_conf(r)
        unasked, self._unasked = self._unasked, []
        return unasked if r.read_only.is_open else []
