"""A read-only view of this member at one moment, for the state machines of this package."""

import sys
from typing import NamedTuple

from kvstore.server.identity.decisions import Facts
from kvstore.server.identity.values import Identity, Introduction, Relation
from kvstore.server.membership.cluster import Cluster
from kvstore.server.membership.incarnation import DirectoryIncarnation
from raft import Entry, Raft, Role


class View(NamedTuple):
    now: float
    own: Identity
    raft: Raft
    cluster: Cluster
    applied_index: int
    has_data: bool  # the store has been written to, or the log has yet to be replayed

    def facts(self, theirs: Introduction, relation: Relation) -> Facts:
        """Return the `Facts` that follow from this view and this one introduction."""
        own = self.own
        return Facts(
            relation,
            is_admitted=own.cluster_incarnation is not None,
            is_empty=self.is_empty,
            serves=self._serves(relation),
            is_sole_voter=self.is_sole_voter,
            peer_is_admitted=theirs.identity.cluster_incarnation is not None,
            peer_has_quorum=bool(theirs.has_quorum),
            id_superseded=own.is_superseded_by(self.reported_incarnation(theirs)),
            id_started=theirs.started and theirs.recorded != own.dir_incarnation,
            id_removed=theirs.removed,
        )

    def _serves(self, relation: Relation) -> bool:
        incarnation = self.own.cluster_incarnation
        has_served = self.recorded(self.raft.id) is not None
        if incarnation is None:
            return False
        if not relation.may_share_cluster:
            # Ignore the current leader: an obsolete peer keeps dialing, and would otherwise stop
            # this member during its next election or restart.
            return has_served
        return bool(self.raft.leader) and self.is_recorded

    @property
    def is_empty(self) -> bool:
        incarnation = self.own.cluster_incarnation
        if incarnation is None:
            return not self.own.seed
        return not (incarnation.seed or incarnation.inherited or self.has_data)

    @property
    def is_recorded(self) -> bool:
        """Whether the member list has this directory's current incarnation."""
        return self.recorded(self.raft.id) == self.own.dir_incarnation

    @property
    def is_sole_voter(self) -> bool:
        return self.raft.conf_state.voters == (self.raft.id,)

    @property
    def counts_quorums(self) -> bool:
        """Whether this member collects votes or acknowledgements."""
        return self.raft.role in (Role.CANDIDATE, Role.LEADER)

    def reported_incarnation(self, theirs: Introduction) -> DirectoryIncarnation | None:
        """Return the directory incarnation that the peer reports for this member's id.

        An empty directory also heeds an uncommitted incarnation: a candidate with that entry in its
        log would refuse this directory, and yet may need its vote.
        """
        is_unused = self.own.cluster_incarnation is None and self.is_empty
        return (theirs.logged if is_unused else None) or theirs.recorded

    def recorded(self, member_id: int) -> DirectoryIncarnation | None:
        info = self.cluster.members.get(member_id)
        return info.dir_incarnation if info else None

    def is_listed_at(self, member_id: int, urls: tuple[str, ...]) -> bool:
        info = self.cluster.members.get(member_id)
        return info is not None and not set(urls).isdisjoint(info.peer_urls)

    def has_moved(self, member_id: int, identity: Identity) -> bool:
        """Return whether a directory has new peer URLs that the cluster has not yet accepted."""
        recorded = self.recorded(member_id) == identity.dir_incarnation
        return identity.moved and not recorded and not self.is_listed_at(member_id, identity.urls)

    def unapplied(self) -> list[Entry]:
        log = self.raft.log
        first = max(self.applied_index, log.snapshot_index) + 1
        return log.slice(first, log.last_index + 1, sys.maxsize)
