"""One member's side of the identity handshake: gather the facts, decide, and record the result."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from kvstore.server.identity.admissions import Admissions, effective_incarnation, last_logged
from kvstore.server.identity.decisions import Action, Decision, Facts, decide
from kvstore.server.identity.forks import ForkDetector, last_committed
from kvstore.server.identity.founding import Founding, bind, has_lost_founding
from kvstore.server.identity.moves import Moves, urls_to_relay
from kvstore.server.identity.processes import Processes
from kvstore.server.identity.provisional import Provisional, offer
from kvstore.server.identity.values import Identity, Introduction
from kvstore.server.identity.view import View
from kvstore.server.identity.waiting import Reason, Waiting
from kvstore.server.membership.incarnation import DirectoryIncarnation


@dataclass(slots=True)
class Outcome:
    """A decision on a peer, and the side effects that the caller must carry out."""

    decision: Decision
    own: Identity  # this directory's identity, to be stored before the decision takes effect
    hang_up: bool = False  # close the existing connections with the peer's id
    proposals: Sequence[bytes] = ()  # directory incarnation entries, for a leader to append


class Introductions:
    """One member's state for identity handshakes. `process` is the nonce of this process."""

    def __init__(
        self, process: int, processes: Processes, founding: Founding, waiting: Waiting
    ) -> None:
        self.process = process
        self.processes = processes
        self.founding = founding
        self.waiting = waiting
        self.admissions = Admissions(processes.stats.connected)
        self.moves = Moves(processes, self.admissions)
        self.provisional = Provisional()
        self.forks = ForkDetector()
        self.accepted: dict[int, Identity] = {}

    def introduce(self, view: View, peer: int, *, removed: bool) -> Introduction:
        # If this member is on an abandoned fork, withhold its stale list, which could stop a peer.
        is_current = self.waiting.reason is not Reason.FORKED
        info = view.cluster.members.get(peer) if is_current else None
        applicant, _ = self.admissions.pending.get(peer, (None, 0.0))
        return Introduction(
            replace(view.own, moved=view.has_moved(view.raft.id, view.own)),
            self.process,
            recorded=info.dir_incarnation if info else None,
            granted=self.admissions.granted(view, peer),
            voters=len(view.raft.conf_state.voters),
            started=info is not None and info.started,
            removed=is_current and removed,
            connected=self.processes.live_process(peer),
            committed=last_committed(view),
            requested_entry=self.forks.entry_requested_by(view, peer),
            has_quorum=self.has_quorum_without(view, peer),
            elsewhere=urls_to_relay(self.accepted),
            offered=offer(view, peer, applicant) if applicant else 0,
            logged=last_logged(view, peer) if info and not info.started else None,
            has_data=not view.is_empty,
        )

    def has_quorum_without(self, view: View, peer: int) -> bool:
        raft = view.raft
        voters = view.raft.conf_state.voters
        live_voters = [
            i for i in voters if i == raft.id or (i != peer and self.processes.live_process(i))
        ]
        return raft.leader not in (0, peer) and 2 * len(live_voters) > len(voters)

    def meet(self, view: View, peer: int, theirs: Introduction) -> Outcome:
        """Decide whether to accept a peer, whose introduction may also admit this directory."""
        if self._is_about_to_rejoin(view, peer, theirs):
            theirs = replace(theirs, identity=replace(theirs.identity, cluster_incarnation=None))
        if view.own.cluster_incarnation is None:
            view = view._replace(own=self._seek_admission(view, peer, theirs))
        facts = view.facts(theirs, view.own.relation_to(theirs.identity))
        if facts.relation.may_share_cluster and facts.is_admitted and facts.peer_is_admitted:
            has_duplicate = theirs.connected not in (0, self.process)
            report_counts = peer in view.cluster.members and not facts.serves
            relation = self.forks.compare(view, peer, theirs)
            id_in_use = self.processes.note_duplicate_report(peer, has_duplicate and report_counts)
            facts = facts._replace(relation=relation, id_in_use=id_in_use)
        decision = decide(self._gather_facts(view, peer, theirs, facts))
        return self._record_decision(view, peer, theirs, decision)

    def _is_about_to_rejoin(self, view: View, peer: int, theirs: Introduction) -> bool:
        """Return whether the peer will give up its cluster incarnation once it has met this member.
        It then counts as new already, because a refusal would advise steps that nobody needs."""
        if peer not in view.cluster.members:
            return False
        ours = self.introduce(view, peer, removed=False)
        return has_lost_founding(peer, theirs.identity, theirs.committed.log_index, ours)

    def _seek_admission(self, view: View, peer: int, theirs: Introduction) -> Identity:
        """Return the next identity of this directory, which no cluster has admitted so far."""
        facts = view.facts(theirs, view.own.relation_to(theirs.identity))
        decision = decide(self._gather_facts(view, peer, theirs, facts))
        own = bind(view.own, theirs, decision)
        if decision is Decision.WAIT_TO_REJOIN:
            # The other members commit this incarnation without a vote from either directory, so
            # they keep all writes that the earlier directory acknowledged.
            earlier = view.reported_incarnation(theirs)
            assert earlier is not None
            successor = DirectoryIncarnation(earlier.number + 1, own.dir_incarnation.nonce)
            own = replace(own, dir_incarnation=successor)
        if decision.action is not Action.STOP:
            if self.processes.is_preferred(peer, theirs.process):
                self.founding.note_introduction(peer, theirs.identity, view.now)
            own = self.founding.note_decision(own, peer, theirs, decision, view.now)
        return own

    def _gather_facts(self, view: View, peer: int, theirs: Introduction, facts: Facts) -> Facts:
        """Complete `facts` with what this member knows itself. This changes no state."""
        identity = theirs.identity
        info = view.cluster.members.get(peer)
        processes = self.processes
        unconfirmed = (
            view.has_moved(view.raft.id, view.own) and theirs.recorded != view.own.dir_incarnation
        )
        return facts._replace(
            peer_id_taken=info is not None
            and identity.is_id_taken(info.dir_incarnation, info.started),
            peer_id_in_use=processes.live_process(peer) not in (0, theirs.process),
            peer_id_reassigned=identity.is_superseded_by(effective_incarnation(view, peer)),
            peer_may_be_a_clone=self.moves.must_wait(view, peer, theirs),
            is_beside_original=unconfirmed and processes.has_duplicate(),
        )

    def _record_decision(
        self, view: View, peer: int, theirs: Introduction, decision: Decision
    ) -> Outcome:
        outcome = Outcome(decision, view.own)
        processes = self.processes
        self.waiting.note_decision(view, peer, theirs, decision)
        if view.own.cluster_incarnation and decision.action in (Action.ACCEPT, Action.WAIT):
            self.moves.note_introduction(view, peer, theirs)
        requests_admission = decision in (Decision.WAIT_PEER_IS_NEW, Decision.WAIT_PEER_HAS_MOVED)
        if decision is Decision.ACCEPT:
            outcome.hang_up = processes.accept(peer, theirs.process)
            self.accepted[peer] = theirs.identity
            self.provisional.accept(view, peer, theirs.identity)
            self.moves.note_urls(view, theirs)
        elif decision is Decision.REFUSE_FORKED:  # the peer may have connected before the fork
            outcome.hang_up = processes.may_be_running(peer) == theirs.process
        elif requests_admission and processes.is_preferred(peer, theirs.process):
            outcome.proposals = self.admissions.add(view, peer, theirs.identity)
        return outcome

    def revoke(self, view: View) -> Iterator[int]:
        """Yield the accepted peers that must repeat the handshake, as their facts have changed."""
        for peer, identity in list(self.accepted.items()):
            superseded = identity.is_superseded_by(effective_incarnation(view, peer))
            lapsed = self.admissions.has_lapsed(view, peer, identity.dir_incarnation)
            # Check again: an upgraded member learns its cluster incarnation after connecting.
            incompatible = not view.own.relation_to(identity).may_share_cluster
            if superseded or incompatible or (lapsed and view.has_moved(peer, identity)):
                del self.accepted[peer]
                yield peer

    def tick(self, view: View) -> list[bytes]:
        """Forget the peers that have left. Return the incarnation entries to propose."""
        self.processes.tick(view.cluster.members)
        self.accepted = {i: each for i, each in self.accepted.items() if i in view.cluster.members}
        return self.admissions.step(view)
