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
from typing import Final

from kvstore.formats import CLAIMS_LEVEL
from kvstore.membership.changes import encode_claim
from kvstore.membership.founding import SEEN_S
from kvstore.membership.identity import Claim, Identity
from kvstore.node.request import Kind
from kvstore.rpc.core import Core
from raft import CONF_CHANGE

PROPOSAL_S: Final = 2.0
"""Election timeouts after which a claim that was proposed and not applied is proposed again."""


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
        self._proposed: dict[int, _Noted] = {}
        self._granted: dict[int, int] = {}

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, member_id: int, claimant: Identity) -> None:
        """Note a claim to a listed id that no other directory is known to have."""
        self._waiting[member_id] = _Noted(claimant, self._core.loop.time())
        self.decide()

    def granted(self, member_id: int) -> int:
        """Return the token to which this member has granted an id, or 0."""
        return self._granted.get(member_id, 0)

    def is_being_decided_against(self, member_id: int, claim: Claim) -> bool:
        """Return whether a rival's claim is on its way through the log.

        The present holder must not help to commit it, because its copy would not count afterwards.
        """
        proposed = self._proposal(member_id)
        return proposed is not None and proposed.identity.claim != claim

    def decide(self) -> None:
        """Propose or grant the waiting claims, as far as this member may."""
        core, now = self._core, self._core.loop.time()
        for member_id, noted in list(self._waiting.items()):
            info, claim = core.cluster.members.get(member_id), noted.identity.claim
            if info is None or info.claim == claim or now > noted.at + SEEN_S:
                del self._waiting[member_id]
                self._proposed.pop(member_id, None)
            elif member_id in self._connected:
                continue
            elif self._may_grant(member_id):
                self._granted[member_id] = claim.token
            elif (
                core.member.is_leader
                and core.cluster.level >= CLAIMS_LEVEL
                and self._proposal(member_id) is None
            ):
                self._proposed[member_id] = _Noted(noted.identity, now)
                body = encode_claim(member_id, claim, new=noted.identity.history is None)
                core.member.propose_as_leader(Kind.CLAIM, body)

    def _proposal(self, member_id: int) -> _Noted | None:
        noted, core = self._proposed.get(member_id), self._core
        if noted is None or core.loop.time() > noted.at + PROPOSAL_S * core.election_s:
            return None
        return noted

    def _may_grant(self, member_id: int) -> bool:
        """Return whether both are among an even number of voters, which is not about to change."""
        raft = self._core.member.raft
        voters = set(raft.conf_state.voters)
        if len(voters) % 2 or not voters >= {raft.id, member_id} or self._core.member.installing:
            return False
        unapplied = raft.log.slice(raft.applied_index + 1, raft.last_index + 1, sys.maxsize)
        return all(kind != CONF_CHANGE for _, kind, _ in unapplied)
