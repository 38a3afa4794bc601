"""The table that decides whether a peer is accepted or refused, must wait, or stops this member."""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from kvstore.server.identity.values import Relation


class Facts(NamedTuple):
    """All that a decision on one peer depends on."""

    relation: Relation
    is_admitted: bool
    is_empty: bool  # this directory began without data, and has got none since
    serves: bool
    is_sole_voter: bool  # in its own member list
    peer_is_admitted: bool
    peer_has_quorum: bool  # without this member

    # The peer's report on this member's id.
    id_superseded: bool  # the claim of another directory is recorded
    id_started: bool  # it has been published, and not by this start
    id_removed: bool
    id_in_use: bool = False  # the peer keeps working with another process

    # This member's own findings.
    peer_id_taken: bool = False  # by another directory, according to the member list
    peer_id_in_use: bool = False  # by another process, which is connected
    peer_id_reassigned: bool = False  # by another directory, in an entry that may be committed
    peer_may_be_a_clone: bool = False
    is_beside_original: bool = False  # this directory has moved, and another process has its id


class Action(Enum):
    """A wait ends by itself in a healthy cluster. A refusal is logged for the operator."""

    ACCEPT = auto()
    WAIT = auto()
    REFUSE = auto()
    STOP = auto()


class Decision(Enum):
    """An action, and the reason for it. `advice.explain` has the words."""

    ACCEPT = auto()
    WAIT_TO_REJOIN = auto()
    WAIT_FOR_ADMISSION = auto()
    WAIT_PEER_IS_NEW = auto()
    WAIT_PEER_HAS_MOVED = auto()
    WAIT_ID_IS_REASSIGNED = auto()
    WAIT_BESIDE_ORIGINAL = auto()
    REFUSE_OTHER_CLUSTER = auto()
    REFUSE_EARLIER_RELEASE = auto()
    REFUSE_OTHER_CLUSTER_INCARNATION = auto()
    REFUSE_OTHER_SEED = auto()
    REFUSE_RESTORED_AGAIN = auto()
    REFUSE_FORKED = auto()
    REFUSE_OTHER_DIRECTORY = auto()
    REFUSE_DUPLICATE = auto()
    STOP_OTHER_CLUSTER = auto()
    STOP_SUPERSEDED = auto()
    STOP_DUPLICATE = auto()
    STOP_BOOTSTRAPPED = auto()
    STOP_REMOVED = auto()

    @property
    def action(self) -> Action:
        return Action[self.name.partition("_")[0]]


def decide(facts: Facts) -> Decision:
    """Return the decision of the first row whose condition holds."""
    relation = facts.relation
    peer_is_compatible = facts.peer_is_admitted and relation.may_share_cluster
    same_incarnation = peer_is_compatible and facts.is_admitted
    newcomer = peer_is_compatible and not facts.is_admitted
    # After a rollback, the peer may be the one with the outdated member list.
    trusts_peer = same_incarnation and relation is Relation.SAME_LOG and not facts.serves
    # A copy from when this member was alone needs nobody, so only a stop keeps it from serving.
    outvoted = same_incarnation and facts.is_sole_voter and facts.peer_has_quorum
    # A directory without data loses nothing when it yields to a history that is not its own.
    peer_prevails = facts.peer_is_admitted and (facts.peer_has_quorum or not facts.serves)
    yields = facts.is_empty and not same_incarnation and peer_prevails
    taken = facts.id_superseded or facts.id_started
    holder_never_started = facts.id_superseded and not facts.id_started
    other_cluster = relation is Relation.OTHER_CLUSTER
    rows = (
        # Several founders are spared, because they may simply disagree on their list.
        (other_cluster and yields and taken and facts.is_sole_voter, Decision.STOP_OTHER_CLUSTER),
        (other_cluster, Decision.REFUSE_OTHER_CLUSTER),
        (facts.id_superseded and (trusts_peer or outvoted), Decision.STOP_SUPERSEDED),
        (facts.id_in_use and trusts_peer, Decision.STOP_DUPLICATE),
        (yields and newcomer and holder_never_started, Decision.WAIT_TO_REJOIN),
        (yields and taken, Decision.STOP_BOOTSTRAPPED),
        (yields and facts.id_removed and not facts.is_admitted, Decision.STOP_REMOVED),
        (relation is Relation.EARLIER_RELEASE, Decision.REFUSE_EARLIER_RELEASE),
        (relation is Relation.OTHER_CLUSTER_INCARNATION, Decision.REFUSE_OTHER_CLUSTER_INCARNATION),
        (relation is Relation.OTHER_SEED, Decision.REFUSE_OTHER_SEED),
        (newcomer and (taken or facts.id_removed), Decision.REFUSE_RESTORED_AGAIN),
        (not facts.is_admitted, Decision.WAIT_FOR_ADMISSION),
        (relation is Relation.FORKED, Decision.REFUSE_FORKED),
        (facts.peer_id_taken, Decision.REFUSE_OTHER_DIRECTORY),
        (facts.peer_id_in_use, Decision.REFUSE_DUPLICATE),
        (not facts.peer_is_admitted, Decision.WAIT_PEER_IS_NEW),
        (facts.peer_may_be_a_clone, Decision.WAIT_PEER_HAS_MOVED),
        (facts.peer_id_reassigned, Decision.WAIT_ID_IS_REASSIGNED),
        (facts.is_beside_original, Decision.WAIT_BESIDE_ORIGINAL),
    )
    return next((decision for holds, decision in rows if holds), Decision.ACCEPT)
