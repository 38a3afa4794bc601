"""How a new directory gets its cluster incarnation: a cluster admits it, or it founds a cluster.

A *pledge* is a durable vote among the initial members, the founders. A founder that sees a majority
pledges to the unpledged founder with the lowest id. The founder that collects a majority of pledges
draws the random incarnation, and lists all founders that it sees. A pledge ends when its receiver
is seen to have given up or finished, and lapses if the receiver stays silent.

Safety does not depend on this agreement. Members of different incarnations refuse each other, and a
directory that has stored an entry keeps its incarnation for good. A commit needs a majority of such
directories, so only one incarnation ever commits, as long as no disk is wiped.

A founder may stall just after it has drawn, while the others found the cluster without it. It then
gives up its incarnation (`has_lost_founding`). That forks nothing. Its log is empty, so the first
incarnation loses no entry, and sees only a member that has crashed. The second has committed
without it, and admits it as it would admit a founder that starts late.

A wiped disk lets a member id count a second time. With the founders that the cluster has yet to
admit, one such disk could complete a second majority. So a founder without an incarnation that
meets a committed one is *bound* to it: it pledges to that cluster, and this pledge never ends
(`bind`). A founder that gives up is bound by the same write (`give_up`). A bound directory draws
nothing and pledges to no founder. It enters only the incarnation that it has met, or one that has
committed without it (`_may_enter`). The other founders, of any release, see that it has pledged
elsewhere, so they neither count on it nor pledge to it.

Now let a second incarnation commit its first entry. That takes a majority of the founders' ids.
Each of their directories entered it while it had no commit, and so was not bound to the first one.
A second cluster thus needs a majority of directories that were wiped, or had never been admitted,
and that had not met the first cluster since. Nothing tells these from the founders of a new
cluster, until a member returns with the data (`displacement`). A bound directory may join them:
they serve without it, and it has no entry to lose. Three kinds of contact bind nobody:

- A restored directory meets a cluster that would not admit it. It is meant to replace that one.
- A first start is refused before it has created a directory (`bootstrap.join.check_new`).
- A directory has an incarnation already, and may not give it up.

A restored directory that the cluster would admit is bound, even if the same snapshot was restored
again on purpose. Its fellows then need a majority without it, or it must be restored once more.
"""

from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Final

from kvstore.server.identity.decisions import Action, Decision
from kvstore.server.identity.values import (
    INTRODUCTION_TTL_S,
    NO_DATA,
    WHOLE_CLUSTER,
    ClusterIncarnation,
    Identity,
    Introduction,
)
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.node.bootstrap import FIRST_INDEX

PLEDGE_S: Final = 10.0
"""Seconds of silence after which a pledge lapses. They outlast a restart of its receiver."""
PLEDGE_ELECTIONS: Final = 10
"""Lower bound on that time, in election timeouts: a founder is also silent while it syncs."""


class Founding:
    """The state of a directory before admission. `founders`: the ids in its first member list."""

    def __init__(
        self,
        own_id: int,
        founders: Collection[int],
        draw: Callable[[], int],
        election_s: float = 1.0,
        unix_time: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self.drawn: ClusterIncarnation | None = None
        self._own_id = own_id
        self._founders = frozenset(founders)
        self._draw = draw
        self._unix_time = unix_time
        self._seen: dict[int, tuple[Identity, float]] = {}
        self._postponed_until = 0.0
        self._pledge_s = max(PLEDGE_S, PLEDGE_ELECTIONS * election_s)
        self._pledge_lapses_at: float | None = None
        self._grants: dict[int, tuple[int, int]] = {}
        """Voter that has granted this member's id -> (its cluster incarnation, voter count)."""

    def note_decision(
        self, own: Identity, peer: int, theirs: Introduction, decision: Decision, now: float
    ) -> Identity:
        """Join the peer's cluster incarnation if it admits this directory, or else `step`."""
        incarnation = theirs.identity.cluster_incarnation
        if incarnation is not None and decision.action is Action.WAIT and _may_enter(own, theirs):
            if self._is_admitted_by(own, theirs, incarnation):
                return replace(own, cluster_incarnation=incarnation)
            if self._is_admitted_provisionally_by(own, peer, theirs, incarnation):
                return replace(own, cluster_incarnation=incarnation, provisional=True)
            self.postpone(now)
        # An empty directory defers to a peer with data. A restored one is meant to replace it.
        if decision is Decision.REFUSE_OTHER_SEED and own.seed == NO_DATA:
            self.postpone(now)
        return self.step(own, now)

    def _is_admitted_by(
        self, own: Identity, theirs: Introduction, incarnation: ClusterIncarnation
    ) -> bool:
        is_founder = (self._own_id, own.dir_incarnation.nonce) in incarnation.founders
        return theirs.recorded == own.dir_incarnation or is_founder

    def _is_admitted_provisionally_by(
        self, own: Identity, peer: int, theirs: Introduction, incarnation: ClusterIncarnation
    ) -> bool:
        grant = incarnation.id, theirs.voters
        if theirs.granted == own.dir_incarnation.nonce and peer in self._founders:
            self._grants[peer] = grant
        granted_by_half = 0 < theirs.voters <= 2 * list(self._grants.values()).count(grant)
        # An offer admits only an id's first directory. A replacement needs the grants.
        return granted_by_half or own.dir_incarnation == DirectoryIncarnation(1, theirs.offered)

    def note_introduction(self, peer: int, identity: Identity, now: float) -> None:
        if peer in self._founders:
            self._seen[peer] = identity, now

    def postpone(self, now: float) -> None:
        """Postpone the founding, because a peer has data that this cluster may need."""
        self._postponed_until = now + INTRODUCTION_TTL_S

    def is_postponed(self, now: float) -> bool:
        return now < self._postponed_until

    def step(self, own: Identity, now: float) -> Identity:
        """Return this founder's next identity, which must be durable before a peer sees it."""
        if own.seed is None or own.cluster_incarnation is not None or own.met_cluster:
            return own
        seed = own.seed
        seen = {i: each for i, (each, at) in self._seen.items() if now < at + INTRODUCTION_TTL_S}
        if own.pledge is not None:
            if self._pledge_lapses_at is None or own.pledge[0] in seen:
                self._pledge_lapses_at = now + self._pledge_s
            if _is_binding(own.pledge, seen) and now < self._pledge_lapses_at:
                return own
            own = replace(own, pledge=None)
            self._pledge_lapses_at = None
        peers = {i: p for i, p in seen.items() if p.cluster_incarnation is None and p.seed == seed}
        present = {**peers, self._own_id: own}
        majority = len(self._founders) // 2 + 1
        if len(present) < majority or self.is_postponed(now):
            return own
        lowest_id = min(member for member, each in present.items() if each.pledge is None)
        pledge = lowest_id, present[lowest_id].dir_incarnation.nonce
        if lowest_id != self._own_id:
            self._seen.clear()  # the founders that pledged to this member will choose again
            return replace(own, pledge=pledge)
        if 1 + sum(each.pledge == pledge for each in peers.values()) < majority:
            return own
        nonces = tuple(sorted((i, each.dir_incarnation.nonce) for i, each in present.items()))
        now_ms = max(0, int(self._unix_time() * 1000))
        self.drawn = ClusterIncarnation(self._draw(), seed=seed, founders=nonces, founded_ms=now_ms)
        return replace(own, cluster_incarnation=self.drawn)


def are_rival_foundings(one: Identity, other: Identity) -> bool:
    """Return whether two directories come from different foundings with the same initial data."""
    first = one.cluster_incarnation
    second = other.cluster_incarnation
    if first is None or second is None or not (first.founders and second.founders):
        return False
    return first.id != second.id and first.seed == second.seed


def has_lost_founding(
    member_id: int, founder: Identity, last_index: int, winner: Introduction
) -> bool:
    """Return whether a founder should give up its cluster incarnation for a peer's.

    Args:
        last_index: the end of the founder's log.
        winner: the peer's introduction to the founder.
    """
    own = founder.cluster_incarnation
    theirs = winner.identity.cluster_incarnation
    if own is None or theirs is None or not are_rival_foundings(founder, winner.identity):
        return False
    is_founder = (member_id, founder.dir_incarnation.nonce) in own.founders
    is_unused = is_founder and last_index == FIRST_INDEX
    # If the id has been used, this directory is a wiped or restored one, and must be refused.
    is_id_used = winner.started or winner.removed
    is_id_free = not is_id_used and winner.recorded in (None, founder.dir_incarnation)
    return is_unused and committed_cluster(winner) != 0 and is_id_free


def give_up(founder: Identity, winner: Introduction) -> Identity:
    """Return the identity of a founder that `has_lost_founding`."""
    pledge = WHOLE_CLUSTER, committed_cluster(winner)
    return replace(founder, cluster_incarnation=None, pledge=pledge)


def bind(own: Identity, theirs: Introduction, decision: Decision) -> Identity:
    """Return a new directory's identity after a meeting, bound to the peer's cluster if due."""
    cluster = committed_cluster(theirs)
    is_late_founder = own.seed is not None and decision.action is Action.WAIT
    must_defer = own.seed == NO_DATA or is_late_founder
    if cluster and must_defer and not own.met_cluster:
        return replace(own, pledge=(WHOLE_CLUSTER, cluster))
    return own


def _may_enter(own: Identity, theirs: Introduction) -> bool:
    """Return whether a new directory may accept an admission to the peer's cluster incarnation."""
    incarnation = theirs.identity.cluster_incarnation
    has_met_it = incarnation is not None and incarnation.id == own.met_cluster
    return not own.met_cluster or has_met_it or committed_cluster(theirs) != 0


def committed_cluster(theirs: Introduction) -> int:
    """Return the id of the peer's cluster incarnation if it reports a commit there, or else 0."""
    incarnation = theirs.identity.cluster_incarnation
    has_committed = theirs.committed.log_index > FIRST_INDEX
    return incarnation.id if incarnation is not None and has_committed else 0


def _is_binding(pledge: tuple[int, int], seen: dict[int, Identity]) -> bool:
    """Return whether the founder that received a pledge may still rely on it."""
    member, nonce = pledge
    receiver = seen.get(member)
    if receiver is None:
        return True
    is_collecting = receiver.pledge is None and receiver.cluster_incarnation is None
    return is_collecting and receiver.dir_incarnation.nonce == nonce
