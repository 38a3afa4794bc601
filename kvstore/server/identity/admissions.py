"""The cluster's side of giving a member id to a directory that is new or has moved.

Such a directory may lack what an earlier holder of the id has acknowledged. So it takes no part
until the others have committed its claim without it: they then have every acknowledged write among
themselves, and any later quorum knows who has the id.

Among an even number of voters, the others may have no quorum without the claimant: think of one
member that adds a second. But there any two quorums share two members, so one forgetful member does
no harm. Each voter then grants the id by itself, and a new directory needs half of them. That does
not hold across a change of the voters, so a pending change ends all grants. The first holder of an
id does not depend on them (`provisional`).
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from dataclasses import replace

from kvstore.server.formats import INCARNATIONS_LEVEL
from kvstore.server.identity.values import INTRODUCTION_TTL_S, MAX_EARLIER_NONCES, Identity
from kvstore.server.identity.view import View
from kvstore.server.members.changes import encode_dir_incarnation
from kvstore.server.members.incarnation import DirectoryIncarnation
from kvstore.server.node.incarnation_entries import dir_incarnations_in
from raft import CONF_CHANGE, Role


class Admissions:
    """The claims that wait at this member. `connected` follows the ids of the connected peers."""

    def __init__(self, connected: Container[int]) -> None:
        self.pending: dict[int, tuple[Identity, float]] = {}
        self._connected = connected
        self._granted: dict[int, int] = {}

    def add(self, view: View, member_id: int, applicant: Identity) -> list[bytes]:
        """Note a claim to an id that no other directory is known to have, and take a `step`."""
        self.pending[member_id] = applicant, view.now
        return self.step(view)

    def granted(self, view: View, member_id: int) -> int:
        """Return the token to which this member has granted an id, or 0.

        A grant counts only while it could be given again. Among an odd number of voters, a copy
        and the members that lag could otherwise form a second quorum.
        """
        nonce = self._granted.get(member_id, 0)
        return nonce if nonce and _may_grant(view, member_id) else 0

    def has_lapsed(self, view: View, member_id: int, dir_incarnation: DirectoryIncarnation) -> bool:
        """Return whether a claim has had a grant that no longer counts."""
        return self._granted.get(member_id) == dir_incarnation.nonce and not self.granted(
            view, member_id
        )

    def step(self, view: View) -> list[bytes]:
        """Grant the waiting claims if this member may. Return those that it must propose."""
        proposals = []
        for member_id, (applicant, seen_at) in list(self.pending.items()):
            info, dir_incarnation = view.cluster.members.get(member_id), applicant.dir_incarnation
            # A claimant that still runs asks again. One that has stopped must not get the id at
            # the next restart of a holder that is connected now.
            stale = view.now > seen_at + INTRODUCTION_TTL_S or member_id in self._connected
            if info is None or info.dir_incarnation == dir_incarnation or stale:
                del self.pending[member_id]
            elif _may_grant(view, member_id):
                self._granted[member_id] = dir_incarnation.nonce
            elif view.raft.role is Role.LEADER and view.cluster.level >= INCARNATIONS_LEVEL:
                held = effective_incarnation(view, member_id)
                if held != dir_incarnation and not applicant.is_id_taken(held, info.started):
                    proposals.append(
                        encode_dir_incarnation(
                            member_id, dir_incarnation, new=applicant.cluster_incarnation is None
                        )
                    )
        return proposals


def effective_incarnation(view: View, member_id: int) -> DirectoryIncarnation | None:
    """Return the claim to an id by which this member goes.

    A candidate or leader counts its whole log, because any claim in it may be committed: the
    earlier holder must neither elect this member nor help it to commit. Others count only what
    they have applied, because that holder may be a leader that has yet to overwrite the claim.
    """
    return last_logged(view, member_id) if view.counts_quorums else view.recorded(member_id)


def last_logged(view: View, member_id: int) -> DirectoryIncarnation | None:
    """Return the claim that the member list would have for an id with the whole log applied."""
    info, found = view.cluster.members.get(member_id), view.recorded(member_id)
    if info is not None:
        for dir_incarnation, new in dir_incarnations_in(view.unapplied(), member_id):
            if not (new and info.started) and not dir_incarnation.is_superseded_by(found):
                found = dir_incarnation
    return found


def _may_grant(view: View, member_id: int) -> bool:
    """Return whether both are among an even number of voters, which is not about to change."""
    raft, voters = view.raft, set(view.raft.conf_state.voters)
    if len(voters) % 2 or not voters >= {raft.id, member_id} or raft.log.snapshot_pending:
        return False
    if view.own.provisional:  # it may have forgotten too, so it cannot vouch for another
        return False
    return all(kind != CONF_CHANGE for _, kind, _ in view.unapplied())


def next_start(
    last: Identity,
    recorded: DirectoryIncarnation | None,
    logged: Sequence[DirectoryIncarnation],
    urls: tuple[str, ...],
    draw: Callable[[], int],
) -> Identity:
    """Return a directory's identity for a start under `urls`. `logged` has its log's claims."""
    known, elsewhere = last.dir_incarnation == recorded, urls != last.urls
    # A copy must not share a claim that may be recorded by now, unknown to this directory.
    if (
        known
        or last.dir_incarnation in logged
        or (elsewhere and not last.moved and last.cluster_incarnation is not None)
    ):
        earlier = (last.dir_incarnation.nonce, *last.earlier)[:MAX_EARLIER_NONCES]
        last = replace(
            last,
            dir_incarnation=DirectoryIncarnation(last.dir_incarnation.number + 1, draw()),
            earlier=earlier,
        )
    return replace(last, urls=urls, moved=elsewhere or (last.moved and not known))
