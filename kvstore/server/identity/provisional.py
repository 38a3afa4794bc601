"""Gives the first directory of a member id half a vote until its incarnation is committed.

The others may need that vote to commit anything. Yet they cannot know that the directory is the
first: an earlier one may have worked with members that are now out of reach, and been wiped. So it
is *provisional*, and counts half until the candidate or leader has applied its incarnation.

Raft's proof needs quorums to share a directory, not just an id. Count in halves: a quorum of n
voters has more than n, so two quorums have more than 2n together, and more than 2n + 2 if one of
them has a further voter. Some id therefore gives them more than two halves: it is in both, and
counts in full in one. A founder that the cluster incarnation lists has only one first directory,
as no other gets an `offer`. Any other directory counts in full only once its incarnation is
committed. And a candidate or leader with an incarnation in its log accepts no other directory for
that id (`admissions.effective_incarnation`).

That settles it for two members that hold all committed entries. A candidate or a deposed leader L
may lack some. Assume by induction that the commits so far form one log. Let e be the first entry of
that log which L lacks, and P the quorum that first committed e. L has all entries before e, so its
configuration is at most one change away from P's, and any quorum Q of L shares an id with P:

- If the id counts in full in P, its incarnation was committed before e. So L has that entry, and
  accepts only P's directory.
- Otherwise it counts half in P, and in full in Q. P's leader has logged the incarnation of P's
  directory, and committed it no later than e (`pending_proposals`, `Raft.commit_together`). No
  other first directory is ever committed for the id, so Q has that directory too.

Q thus includes a directory that stores e in P's term, and Raft's argument applies:

- L wins no later term, because that directory refuses its vote.
- As leader of an earlier term, L gets no further acknowledgement from it. So L commits nothing in
  place of e, and confirms no read that begins after e's commit.
- L does not win P's term as well. Both winners hold all commits of earlier terms, so they share a
  directory, which votes once. An incarnation that is committed meanwhile adds no weight to a vote
  that was cast before (`Provisional.accept`).

A later directory is provisional too, but its predecessor may count in full, so this argument does
not cover it. It needs the grants of `admissions`.

The trade-off: a bare majority of an odd number of voters cannot include a provisional one. No flag
lets the operator declare a directory the first, because a false declaration can go unnoticed:

1. While B is down, A commits a write with the first directory of C, and acknowledges it.
2. A crashes before it has stored the new commit index, and C is wiped.
3. B and the second directory of C, declared the first, commit other entries.
4. A returns. It takes the write for uncommitted, so it sees no fork, and drops the last copy.

A forced cluster has a new cluster incarnation, so there A is refused and keeps its data.
"""

from kvstore.server.identity.admissions import last_logged
from kvstore.server.identity.values import Identity
from kvstore.server.identity.view import View
from kvstore.server.membership.changes import encode_dir_incarnation
from raft import Role


def offer(view: View, member_id: int, applicant: Identity) -> int:
    """Return the nonce of a new directory if it may join provisionally, or else 0.

    If half a vote cannot complete a quorum, the directory waits to be committed instead.
    """
    incarnation = view.own.cluster_incarnation
    voters = view.raft.conf_state.voters
    if incarnation is None or applicant.cluster_incarnation is not None:
        return 0
    # A founder has a full vote even before its directory incarnation is committed.
    known = {member for member, _ in incarnation.founders}
    known |= {i for i, info in view.cluster.members.items() if info.dir_incarnation or info.started}
    unrecorded = set(voters) - known
    completes_quorum = len(voters) % 2 == 0 or len(unrecorded) > 1
    logged = last_logged(view, member_id)
    is_free = member_id in unrecorded and logged in (None, applicant.dir_incarnation)
    return applicant.dir_incarnation.nonce if is_free and completes_quorum else 0


class Provisional:
    """Tracks which of the accepted directories have only half a vote."""

    def __init__(self) -> None:
        self._accepted: dict[int, Identity] = {}

    def accept(self, view: View, peer: int, identity: Identity) -> None:
        if identity.provisional:
            self._accepted[peer] = identity
        elif not view.counts_quorums:  # during a count, a half vote must not become a full one
            self._accepted.pop(peer, None)

    def members(self, view: View) -> dict[int, Identity]:
        """Return the identities of the members with half a vote, which may include this member."""
        for peer, identity in list(self._accepted.items()):
            if identity.is_recorded_by(view.recorded(peer)) or peer in view.cluster.removed:
                del self._accepted[peer]
        own_id = view.raft.id
        own = view.own
        counts_half = own.provisional and not own.is_recorded_by(view.recorded(own_id))
        return self._accepted | ({own_id: own} if counts_half else {})

    def pending_proposals(self, view: View) -> list[bytes]:
        """Return the incarnation entries that a leader must append before half votes count."""
        if view.raft.role is not Role.LEADER:
            return []
        return [
            encode_dir_incarnation(member_id, identity.dir_incarnation, new=False)
            for member_id, identity in self.members(view).items()
            if member_id in view.cluster.members
            if not identity.is_recorded_by(last_logged(view, member_id))
        ]
