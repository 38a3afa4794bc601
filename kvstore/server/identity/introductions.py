"""One member's side of the introductions: gather the facts, ask the table, and note the result."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from kvstore.server.identity.branches import Branches, committed_at
from kvstore.server.identity.claims import Claims, in_force, last_logged
from kvstore.server.identity.decisions import Action, Decision, Facts, decide
from kvstore.server.identity.founding import Founding
from kvstore.server.identity.moves import Moves, urls_to_pass_on
from kvstore.server.identity.processes import Processes
from kvstore.server.identity.provisional import Provisional, offer
from kvstore.server.identity.values import UNNAMED, Identity, Introduction, Relation
from kvstore.server.identity.view import View
from kvstore.server.identity.waiting import Reason, Waiting
from kvstore.server.members.claim import Claim


@dataclass(slots=True)
class Outcome:
    """A decision, and the effects that go with it."""

    decision: Decision
    own: Identity  # it must be durable before the decision takes effect
    hang_up: bool = False  # on the connections that this id has so far
    proposals: Sequence[bytes] = ()  # claims, for a leader to append


class Introductions:
    """The state machines of one member. `process` is the random token of this start."""

    def __init__(
        self, process: int, processes: Processes, founding: Founding, waiting: Waiting
    ) -> None:
        self.process = process
        self.processes = processes
        self.founding = founding
        self.waiting = waiting
        self.claims = Claims(processes.stats.connected)
        self.moves = Moves(processes, self.claims)
        self.provisional = Provisional()
        self.branches = Branches()
        self.accepted: dict[int, Identity] = {}

    def introduce(self, view: View, peer: int, *, removed: bool) -> Introduction:
        # The member list of a branch that has been left behind must not stop anybody.
        is_current = self.waiting.reason is not Reason.BRANCH
        info = view.cluster.members.get(peer) if is_current else None
        claimant, _ = self.claims.pending.get(peer, (None, 0.0))
        return Introduction(
            replace(view.own, moved=view.has_moved(view.raft.id, view.own)),
            self.process,
            recorded=info.claim if info else None,
            granted=self.claims.granted(view, peer),
            voters=len(view.raft.conf_state.voters),
            started=info is not None and info.started,
            removed=is_current and removed,
            connected=self.processes.living(peer),
            committed=committed_at(view, view.raft.commit_index),
            answer=self.branches.answer_to(view, peer),
            has_quorum=self.has_quorum_without(view, peer),
            elsewhere=urls_to_pass_on(self.accepted),
            offered=offer(view, peer, claimant) if claimant else 0,
            logged=last_logged(view, peer) if info and not info.started else None,
        )

    def has_quorum_without(self, view: View, peer: int) -> bool:
        raft, voters = view.raft, view.raft.conf_state.voters
        present = [i for i in voters if i == raft.id or (i != peer and self.processes.living(i))]
        return raft.leader not in (0, peer) and 2 * len(present) > len(voters)

    def meet(self, view: View, peer: int, theirs: Introduction) -> Outcome:
        """Decide on a peer. If its introduction changes this directory's identity, decide anew."""
        decision, own = decide(self._gather(view, peer, theirs)), view.own
        if decision is Decision.WAIT_TO_REJOIN:
            # The others commit this claim without either directory, and so keep whatever the
            # earlier one has acknowledged.
            earlier = view.claim_against(theirs)
            assert earlier is not None
            own = replace(own, claim=Claim(earlier.number + 1, own.claim.token))
        if own.history is None and decision.action is not Action.STOP:
            if self.processes.is_preferred(peer, theirs.process):
                self.founding.see(peer, theirs.identity, view.now)
            own = self.founding.hear(own, peer, theirs, decision, view.now)
        if own != view.own:
            view = view._replace(own=own)
            decision = decide(self._gather(view, peer, theirs))
        return self._note(view, peer, theirs, decision)

    def meet_earlier_release(self, view: View, theirs: Introduction) -> Decision:
        """Decide on a peer without an identity. It fits only a history without an id."""
        fits = view.own.history == UNNAMED or (view.own.history is None and view.is_empty)
        relation = Relation.UNKNOWN if fits else Relation.EARLIER_RELEASE
        decision = decide(view.facts(theirs, relation))
        if decision is Decision.WAIT_FOR_ADMISSION:
            self.founding.put_off(view.now)
        return decision

    def _gather(self, view: View, peer: int, theirs: Introduction) -> Facts:
        identity, info, processes = theirs.identity, view.cluster.members.get(peer), self.processes
        facts = view.facts(theirs, view.own.relation_to(identity))
        if facts.relation.allows_one_history and facts.has_history and facts.peer_has_history:
            has_duplicate = theirs.connected not in (0, self.process)
            report_counts = info is not None and not facts.serves
            facts = facts._replace(
                relation=self.branches.compare(view, peer, theirs),
                id_in_use=processes.hear_of_duplicate(peer, has_duplicate and report_counts),
            )
        unconfirmed = view.has_moved(view.raft.id, view.own) and theirs.recorded != view.own.claim
        return facts._replace(
            peer_id_taken=info is not None and identity.finds_id_taken(info.claim, info.started),
            peer_id_in_use=processes.living(peer) not in (0, theirs.process),
            peer_id_claimed=identity.is_superseded_by(in_force(view, peer)),
            peer_may_be_a_copy=self.moves.must_wait(view, peer, theirs),
            is_beside_original=unconfirmed and processes.has_duplicate(),
        )

    def _note(self, view: View, peer: int, theirs: Introduction, decision: Decision) -> Outcome:
        outcome, processes = Outcome(decision, view.own), self.processes
        self.waiting.hear(view, peer, theirs, decision)
        if view.own.history and decision.action in (Action.ACCEPT, Action.WAIT):
            self.moves.see(view, peer, theirs)
        claims_its_id = decision in (Decision.WAIT_PEER_IS_NEW, Decision.WAIT_PEER_HAS_MOVED)
        if decision is Decision.ACCEPT:
            outcome.hang_up = processes.accept(peer, theirs.process)
            self.accepted[peer] = theirs.identity
            self.provisional.accept(view, peer, theirs.identity)
            self.moves.note_urls(view, theirs)
        elif decision is Decision.REFUSE_OTHER_BRANCH:  # it may have connected before the fork
            outcome.hang_up = processes.may_be_running(peer) == theirs.process
        elif claims_its_id and processes.is_preferred(peer, theirs.process):
            outcome.proposals = self.claims.add(view, peer, theirs.identity)
        return outcome

    def revoke(self, view: View) -> Iterator[int]:
        """Yield the accepted peers whose facts have changed, so that they must be met again."""
        for peer, identity in list(self.accepted.items()):
            superseded = identity.is_superseded_by(in_force(view, peer))
            lapsed = self.claims.has_lapsed(view, peer, identity.claim)
            # An upgraded member learns the id of its history while it is connected.
            other_history = not view.own.relation_to(identity).allows_one_history
            if superseded or other_history or (lapsed and view.has_moved(peer, identity)):
                del self.accepted[peer]
                yield peer

    def tick(self, view: View) -> list[bytes]:
        """Forget the peers that have left. Return the claims that this member must propose."""
        self.processes.tick(view.cluster.members)
        self.accepted = {i: each for i, each in self.accepted.items() if i in view.cluster.members}
        return self.claims.step(view)
