"""The cluster's side of giving a member id to a directory that is new or has moved.

Such a directory may lack what an earlier holder of the id has acknowledged. So it takes no part
until the others have committed its claim without it: they then have every acknowledged write among
themselves, and any later quorum knows who has the id.

Among an even number of voters, the others may have no quorum without the claimant: think of one
member that adds a second. But there any two quorums share two members, so one forgetful member does
no harm. Each voter then grants the id by itself, and a new directory needs half of them.
"""

from __future__ import annotations

import sys
from collections.abc import Container
from dataclasses import dataclass

from kvstore.server.formats import CLAIMS_LEVEL
from kvstore.server.identity.founding import SEEN_S
from kvstore.server.identity.values import Identity, is_taken
from kvstore.server.members.changes import encode_claim
from kvstore.server.members.claim import Claim
from kvstore.server.node.claim_entries import claims_in
from kvstore.server.node.request import Kind
from kvstore.server.rpc.core import Core
from raft import CONF_CHANGE, Entry, Role


@dataclass(frozen=True, slots=True)
class _Noted:
    identity: Identity
    at: float


class Claims:
    """The claims that wait at this member."""

    def __init__(self, core: Core, connected: Container[int]) -> None:
        self._core = core
        self._connected = connected
        self._waiting: dict[int, _Noted] = {}
        self._granted: dict[int, int] = {}

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, member_id: int, claimant: Identity) -> None:
        """Note a claim to a listed id that no other directory is known to have."""
        self._waiting[member_id] = _Noted(claimant, self._core.loop.time())
        self.decide()

    def granted(self, member_id: int) -> int:
        """Return the token to which this member has granted an id, or 0.

        A grant counts only while it could be given again. Among an odd number of voters, a copy
        and the members that lag could otherwise form a second quorum.
        """
        token = self._granted.get(member_id, 0)
        return token if token and self._may_grant(member_id) else 0

    def has_lapsed(self, member_id: int, claim: Claim) -> bool:
        """Return whether a claim has had a grant that no longer counts."""
        return self._granted.get(member_id) == claim.token and not self.granted(member_id)

    def in_force(self, member_id: int) -> Claim | None:
        """Return the claim to an id by which this member goes.

        A candidate or leader counts its whole log, because any claim in it may be committed: the
        earlier holder must neither elect this member nor help it to commit. Others count only what
        they have applied, because that holder may be a leader that has yet to overwrite the claim.
        """
        info = self._core.cluster.members.get(member_id)
        if info is None:
            return None
        found = info.claim
        needs_quorum = self._core.member.raft.role in (Role.CANDIDATE, Role.LEADER)
        for claim, new in claims_in(self._unapplied(), member_id) if needs_quorum else ():
            if not (new and info.started) and not claim.is_superseded_by(found):
                found = claim
        return found

    def decide(self) -> None:
        """Propose or grant the waiting claims, as far as this member may."""
        core, now = self._core, self._core.loop.time()
        for member_id, noted in list(self._waiting.items()):
            info, claim = core.cluster.members.get(member_id), noted.identity.claim
            if info is None or info.claim == claim or now > noted.at + SEEN_S:
                del self._waiting[member_id]
            elif member_id in self._connected:
                # The id is in use. A claimant that still runs asks again, and one that has
                # stopped must not get the id at the holder's next restart.
                del self._waiting[member_id]
            elif self._may_grant(member_id):
                self._granted[member_id] = claim.token
            elif core.member.is_leader and core.cluster.level >= CLAIMS_LEVEL:
                held = self.in_force(member_id)
                if held != claim and not is_taken(noted.identity, held, started=info.started):
                    body = encode_claim(member_id, claim, new=noted.identity.history is None)
                    core.member.propose_as_leader(Kind.CLAIM, body)

    def _may_grant(self, member_id: int) -> bool:
        """Return whether both are among an even number of voters, which is not about to change."""
        raft = self._core.member.raft
        voters = set(raft.conf_state.voters)
        if len(voters) % 2 or not voters >= {raft.id, member_id} or self._core.member.installing:
            return False
        return all(kind != CONF_CHANGE for _, kind, _ in self._unapplied())

    def _unapplied(self) -> list[Entry]:
        member, log = self._core.member, self._core.member.raft.log
        first = max(member.applied_index, log.snapshot_index) + 1
        return log.slice(first, log.last_index + 1, sys.maxsize)
