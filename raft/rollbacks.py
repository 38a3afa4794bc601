"""Detects members whose storage was rolled back to an earlier state (`Config.detect_rollbacks`).

An index and a term identify one entry only while no majority loses data. A majority whose disks are
rolled back reuses terms for different entries. Three rules keep such forked logs apart:

- A leader adds a random *tag* to the term of its entries, in the bits above `TERM_MASK`. Entries
  are equal only with equal tags, but they are ordered without them. Elections, the hard state and
  `Message.term` have no tags, so elections go as they always do.
- Responses name their sender's last committed entry. A member that lacks this entry neither counts
  the response nor serves the read, and a candidate that lacks it gets no vote from its sender.
- The driver holds back writes while its member `awaits_first_commit`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raft.types import NO_TERM, NORMAL, TAG_BITS, TERM_MASK, EntryTerm, Message, MessageKind, Role

if TYPE_CHECKING:
    from raft.raft import Raft

_TO_LEADER = (MessageKind.APPEND_RESPONSE, MessageKind.HEARTBEAT_RESPONSE, MessageKind.READ_INDEX)
_TO_CANDIDATE = (MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE_RESPONSE)


def untagged(term: EntryTerm) -> int:
    """Return an entry's term without its tag: the term in which its leader was elected."""
    return term & TERM_MASK


def draw_entry_term(r: Raft) -> EntryTerm:
    """Return the current term for new entries, with a random nonzero tag if tagging is on."""
    tag = r.random.randrange(1, 1 << TAG_BITS) if r.tagging else 0
    return EntryTerm(tag << TERM_MASK.bit_length() | r.term)


def start_tagging(r: Raft) -> None:
    """See `Raft.start_tagging`."""
    if not r.config.detect_rollbacks:
        raise ValueError("tags need Config.detect_rollbacks")
    if r.tagging:
        return
    r.tagging = True
    if r.role is Role.LEADER:
        r.entry_term = draw_entry_term(r)
        r.log.append([(r.entry_term, NORMAL, b"")])  # each entry term begins with an empty entry
        r.appends_due = True


def awaits_first_commit(r: Raft) -> bool:
    """Return whether this is a leader with tags that has committed no entry of its term yet.

    Its driver should hold back writes, forwarded ones too, so that every disk stores that commit
    with them. `Raft.propose` does not enforce this. Otherwise an acknowledged write can be lost:

    1. While C is down, the disks of A and B are rolled back, and they elect A.
    2. A and B store A's empty entry and a write, with the old commit index. A acknowledges it.
    3. Both restart. A commit index alone is never written, so they forget the new one.
    4. C returns with a later last term. It has the commit that they name, and gets their votes.
    5. C replaces the write with its own entries.
    """
    return r.log.commit_index < r.term_start and r.tagging and r.role is Role.LEADER


def with_commit(r: Raft, m: Message) -> Message:
    """Add this member's last committed index and term to a message for its leader."""
    if r.config.detect_rollbacks:
        m.commit = r.log.commit_index
        m.log_term = r.log.term_at(m.commit) or NO_TERM
    return m


def contradicts(r: Raft, m: Message) -> bool:
    """Return whether a message names a committed entry that this log should have, but lacks."""
    log = r.log
    if m.kind in _TO_LEADER:
        should_have = r.role is Role.LEADER  # section 5.4: a leader has all committed entries
    else:
        should_have = m.kind in _TO_CANDIDATE and m.commit <= log.commit_index
    compacted = m.commit < log.snapshot_index
    return should_have and not compacted and not log.matches(m.commit, m.log_term)


def lacks_commit(r: Raft, m: Message) -> bool:
    """Return whether this log lacks the committed entry that a vote response names. Without a
    rollback, such a candidate loses anyway."""
    is_ahead = r.config.detect_rollbacks and m.commit > r.log.commit_index
    return is_ahead and not r.log.matches(m.commit, m.log_term)
