"""Gives the first directory of a member id half a vote until its incarnation is committed.

The others may need that vote to commit anything. Yet they cannot know that the directory is the
first: an earlier one may have worked with members that are now out of reach, and been wiped. So it
is *provisional*, and counts half until the candidate or leader has applied its incarnation.

No id then votes twice. Count in halves: a quorum of n voters has more than n, so two quorums have
more than 2n together, and more than 2n + 2 if one of them has a further voter. Some id therefore
gives them more than two halves, which means that it is in both and counts in full in one. So its
incarnation was committed before. The other quorum's candidate or leader has that entry in its log
too (Raft's Leader Completeness), and accepts no other directory
(`admissions.effective_incarnation`). The two quorums thus share a directory, which is all that
Raft's proof asks of them.

A later directory is provisional too, but its predecessor may count in full, so this argument does
not cover it. It needs the grants of `admissions`.

The trade-off: a bare majority of an odd number of voters cannot include a provisional one.
"""

from __future__ import annotations

from kvstore.server.formats import INCARNATIONS_LEVEL
from kvstore.server.identity.admissions import last_logged
from kvstore.server.identity.values import Identity
from kvstore.server.identity.view import View
from kvstore.server.members.changes import encode_dir_incarnation
from raft import Role


def offer(view: View, member_id: int, applicant: Identity) -> int:
    """Return the nonce of a new directory if it may join provisionally, or else 0.

    If half a vote cannot complete a quorum, the directory waits to be committed instead.
    """
    incarnation, voters = view.own.cluster_incarnation, view.raft.conf_state.voters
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
        own_id, own = view.raft.id, view.own
        counts_half = own.provisional and not own.is_recorded_by(view.recorded(own_id))
        return self._accepted | ({own_id: own} if counts_half else {})

    def pending_proposals(self, view: View) -> list[bytes]:
        """Return the incarnation entries that a leader must append before half votes count."""
        if view.raft.role is not Role.LEADER or view.cluster.level < INCARNATIONS_LEVEL:
            return []
        return [
            encode_dir_incarnation(member_id, identity.dir_incarnation, new=False)
            for member_id, identity in self.members(view).items()
            if member_id in view.cluster.members
            if not identity.is_recorded_by(last_logged(view, member_id))
        ]
