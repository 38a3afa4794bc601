"""Mutants of elections: votes, terms, and who may lead."""

from dataclasses import replace
from typing import Any

from raft import Message, MessageKind, Raft, Role, election, quorum, untagged
from raft import raft as dispatch
from raft.log import Log
from raft.quorum import VoteResult, joint_vote
from raft.tracker import Tracker
from tests.mutants.patches import Patches
from tests.mutants.written.redundant_checks import without_rollback_checks
from tests.mutants.written.registry import Sim, aimed, mutant

TWO_LEADERS = ("election safety", "log matching", "leader completeness")
"""The invariants that catch two leaders in one term, directly or by their entries."""
STORM = Sim(
    faults=("isolate_leader", "crash", "bad_network", "slow_disk", "crash_all", "hold", "unseat"),
    clients=2,
    pre_vote=False,
    transactors=0,
    watchers=0,
)
CRASHES = replace(STORM, crash_at_votes=True)
"""Faults that cause one election after another."""


@mutant("a member votes once in a term", "Raft 5.2", *TWO_LEADERS, hunt=CRASHES)
def votes_twice(patch: Patches) -> None:
    @patch.around_item(dispatch._TERMED, MessageKind.VOTE)
    def handle(original: Any, r: Raft, m: Message) -> None:
        if r.role is Role.FOLLOWER:
            r.vote = r.leader = 0
        original(r, m)


@mutant("no vote for a log that is behind", "Raft 5.4.1", "leader completeness", hunt=STORM)
def votes_for_a_shorter_log(patch: Patches) -> None:
    without_rollback_checks(patch)
    patch.set(Log, "is_up_to_date", lambda self, index, term: True)


@mutant("logs are compared by term before length", "Raft 5.4.1", "leader completeness",
        hunt=aimed("longer_log"))  # fmt: skip
def compares_logs_by_length(patch: Patches) -> None:
    without_rollback_checks(patch)
    patch.set(Log, "is_up_to_date", lambda self, index, term: index >= self.last_index)


@mutant(
    "a vote is on the disk before it is given",
    "Raft 5.2, figure 2",
    *TWO_LEADERS,
    hunt=aimed("forgotten_vote"),
)
def vote_not_persisted(patch: Patches) -> None:
    @patch.around(Raft, "_hand_out_batch")
    def hand_out(original: Any, self: Raft, out: Any) -> None:
        original(self, out)
        if out.hard_state is not None:
            out.hard_state = out.hard_state._replace(vote=0)


@mutant("the term is on the disk before it is used", "Raft figure 2", *TWO_LEADERS,
        "a member starts with what it had", hunt=CRASHES)  # fmt: skip
def term_not_persisted(patch: Patches) -> None:
    @patch.around(Raft, "_hand_out_batch")
    def hand_out(original: Any, self: Raft, out: Any) -> None:
        original(self, out)
        if out.hard_state is not None:
            term = min(out.hard_state.term, untagged(self.log.last_term))
            out.hard_state = out.hard_state._replace(term=term, vote=0)


@mutant(
    "a vote is on the disk before its answer leaves", "Raft figure 2", *TWO_LEADERS, hunt=CRASHES
)
def vote_answered_before_it_is_durable(patch: Patches) -> None:
    @patch.around_item(dispatch._TERMED, MessageKind.VOTE)
    def handle(original: Any, r: Raft, m: Message) -> None:
        held_count = len(r.messages_after)
        original(r, m)
        r.messages += r.messages_after[held_count:]
        del r.messages_after[held_count:]


@mutant("a candidate's own vote counts when it is durable", "Raft figure 2", *TWO_LEADERS,
        hunt=aimed("forgotten_candidacy"))  # fmt: skip
def own_vote_counted_before_it_is_durable(patch: Patches) -> None:
    @patch.around(election, "_start_election")
    def start(original: Any, r: Raft, context: int) -> None:
        original(r, context)
        r.messages += r.messages_after
        r.messages_after = []
        r.votes[r.id] = True
        election._count_votes(r)


@mutant("votes of a majority make a leader", "Raft 5.2", *TWO_LEADERS, hunt=STORM)
def minority_elects(patch: Patches) -> None:
    def lenient(voters: Any, votes: Any) -> VoteResult:
        granted = sum(bool(votes.get(voter)) for voter in voters)
        return VoteResult.WON if granted >= len(voters) // 2 else VoteResult.PENDING

    patch.set(quorum, "majority_vote", lenient)


@mutant("a refused vote is no vote", "Raft 5.2", *TWO_LEADERS, hunt=STORM)
def refusals_count_as_votes(patch: Patches) -> None:
    @patch.around_item(dispatch._TERMED, MessageKind.VOTE_RESPONSE)
    def handle(original: Any, r: Raft, m: Message) -> None:
        m.reject = False
        original(r, m)


@mutant(
    "a learner has no vote", "CLU-13, Raft thesis 4.2.1", *TWO_LEADERS, "leader completeness",
    hunt=aimed("voter_with_a_learner"),
)  # fmt: skip
def learners_elect(patch: Patches) -> None:
    def result(self: Tracker, votes: Any) -> VoteResult:
        conf = self.conf
        everybody = {*conf.voters, *conf.learners}
        if sum(bool(votes.get(member)) for member in everybody) > len(conf.voters) // 2:
            return VoteResult.WON
        return joint_vote(conf.voters, conf.voters_outgoing, votes)

    def voters(self: Tracker) -> list[int]:
        return sorted({*self.conf.voters, *self.conf.voters_outgoing, *self.conf.learners})

    patch.set(Tracker, "vote_result", result)
    patch.set(Tracker, "voters", voters)


@mutant("voters stand by a leader that they hear", "Raft thesis 4.2.3, 9.6",
        "a leader that lives stays", hunt=aimed("lonely_follower"))  # fmt: skip
def pre_votes_granted_beside_a_leader(patch: Patches) -> None:
    patch.set(election, "_in_lease", lambda r: False)


@mutant("a message of a later term ends a leader's own", "Raft 5.1", "liveness",
        hunt=aimed("later_term"))  # fmt: skip
def leader_ignores_later_terms(patch: Patches) -> None:
    @patch.around(Raft, "step")
    def step(original: Any, self: Raft, m: Message) -> None:
        if self.role is Role.LEADER and m.term > self.term:
            return
        original(self, m)


@mutant("a candidate follows the leader of its term", "Raft 5.2", *TWO_LEADERS, "a member fails",
        hunt=aimed("late_vote"))  # fmt: skip
def candidate_takes_late_votes(patch: Patches) -> None:
    """Counts responses to votes of an earlier term in the current one."""

    @patch.around(Raft, "step")
    def step(original: Any, self: Raft, m: Message) -> None:
        if m.kind is MessageKind.VOTE_RESPONSE and self.role is Role.CANDIDATE:
            m.term = self.term
        original(self, m)
