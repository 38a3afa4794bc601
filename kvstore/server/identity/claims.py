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

from kvstore.server.formats import CLAIMS_LEVEL
from kvstore.server.identity.values import EARLIER_CLAIMS, SEEN_S, Identity
from kvstore.server.identity.view import View
from kvstore.server.members.changes import encode_claim
from kvstore.server.members.claim import Claim
from kvstore.server.node.claim_entries import claims_in
from raft import CONF_CHANGE, Role


class Claims:
    """The claims that wait at this member. `connected` follows the ids of the connected peers."""

    def __init__(self, connected: Container[int]) -> None:
        self.pending: dict[int, tuple[Identity, float]] = {}
        self._connected = connected
        self._granted: dict[int, int] = {}

    def add(self, view: View, member_id: int, claimant: Identity) -> list[bytes]:
        """Note a claim to an id that no other directory is known to have, and take a `step`."""
        self.pending[member_id] = claimant, view.now
        return self.step(view)

    def granted(self, view: View, member_id: int) -> int:
        """Return the token to which this member has granted an id, or 0.

        A grant counts only while it could be given again. Among an odd number of voters, a copy
        and the members that lag could otherwise form a second quorum.
        """
        token = self._granted.get(member_id, 0)
        return token if token and _may_grant(view, member_id) else 0

    def has_lapsed(self, view: View, member_id: int, claim: Claim) -> bool:
        """Return whether a claim has had a grant that no longer counts."""
        return self._granted.get(member_id) == claim.token and not self.granted(view, member_id)

    def step(self, view: View) -> list[bytes]:
        """Grant the waiting claims if this member may. Return those that it must propose."""
        proposals = []
        for member_id, (claimant, seen_at) in list(self.pending.items()):
            info, claim = view.cluster.members.get(member_id), claimant.claim
            # A claimant that still runs asks again. One that has stopped must not get the id at
            # the next restart of a holder that is connected now.
            stale = view.now > seen_at + SEEN_S or member_id in self._connected
            if info is None or info.claim == claim or stale:
                del self.pending[member_id]
            elif _may_grant(view, member_id):
                self._granted[member_id] = claim.token
            elif view.raft.role is Role.LEADER and view.cluster.level >= CLAIMS_LEVEL:
                held = in_force(view, member_id)
                if held != claim and not claimant.finds_id_taken(held, info.started):
                    proposals.append(encode_claim(member_id, claim, new=claimant.history is None))
        return proposals


def in_force(view: View, member_id: int) -> Claim | None:
    """Return the claim to an id by which this member goes.

    A candidate or leader counts its whole log, because any claim in it may be committed: the
    earlier holder must neither elect this member nor help it to commit. Others count only what
    they have applied, because that holder may be a leader that has yet to overwrite the claim.
    """
    return last_logged(view, member_id) if view.counts_quorums else view.recorded(member_id)


def last_logged(view: View, member_id: int) -> Claim | None:
    """Return the claim that the member list would have for an id with the whole log applied."""
    info, found = view.cluster.members.get(member_id), view.recorded(member_id)
    if info is not None:
        for claim, new in claims_in(view.unapplied(), member_id):
            if not (new and info.started) and not claim.is_superseded_by(found):
                found = claim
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
    recorded: Claim | None,
    logged: Sequence[Claim],
    urls: tuple[str, ...],
    draw: Callable[[], int],
) -> Identity:
    """Return a directory's identity for a start under `urls`. `logged` has its log's claims."""
    known, elsewhere = last.claim == recorded, urls != last.urls
    # A copy must not share a claim that may be recorded by now, unknown to this directory.
    if known or last.claim in logged or (elsewhere and not last.moved and last.history is not None):
        earlier = (last.claim.token, *last.earlier)[:EARLIER_CLAIMS]
        last = replace(last, claim=Claim(last.claim.number + 1, draw()), earlier=earlier)
    return replace(last, urls=urls, moved=elsewhere or (last.moved and not known))
