"""Mutants of the recovery from rollbacks, new addresses and failed joins."""

from typing import Any, Final

from kvstore.server.identity import advice, introductions
from kvstore.server.identity.decisions import Decision, Facts
from kvstore.server.identity.forks import ForkDetector
from kvstore.server.identity.moves import Moves
from kvstore.server.identity.processes import Processes
from kvstore.server.identity.values import Relation
from kvstore.server.identity.waiting import Waiting
from raft import rollbacks
from tests.mutants.patches import Patches
from tests.mutants.written.identity import during
from tests.mutants.written.registry import mutant

ROLLBACK: Final = during("any-rollback")
ADDRESSES: Final = during("new-addresses")
KEPT: Final = "acknowledged writes are there"
ADVICE: Final = "the advice works"


@mutant("members that serve together never differ", "rollback", "those that serve together agree",
        KEPT, hunt=ROLLBACK)  # fmt: skip
def terms_without_tags(patch: Patches) -> None:
    patch.set(rollbacks, "draw_entry_term", lambda raft: raft.term)


@mutant("a member on another branch says so", "rollback", ADVICE, KEPT, hunt=ROLLBACK)
def branches_not_compared(patch: Patches) -> None:
    patch.set(ForkDetector, "compare", lambda self, view, peer, theirs: Relation.SAME_LOG)


@mutant("a member without a quorum stops none that serves", "rollback",
        "only a quorum stops a serving member", hunt=ROLLBACK)  # fmt: skip
def lone_member_stops_the_majority(patch: Patches) -> None:
    @patch.around(introductions, "decide")
    def decide(original: Any, facts: Facts) -> Any:
        both_admitted = facts.is_admitted and facts.peer_is_admitted
        if facts.id_superseded and both_admitted and facts.relation.may_share_cluster:
            return Decision.STOP_SUPERSEDED
        return original(facts)


@mutant("a majority that has moved regains its quorum", "addresses", "liveness", hunt=ADDRESSES)
def moved_majority_waits(patch: Patches) -> None:
    patch.set(Moves, "_completes_majority", lambda self, view, peer: False)


@mutant("members that have all moved find each other", "addresses", "liveness", hunt=ADDRESSES)
def moved_members_dial_only_listed_urls(patch: Patches) -> None:
    patch.set(Moves, "other_urls", lambda self, view, config: {})


@mutant("clones capture no member that is cut off", "addresses", "nobody serves beside its cluster",
        "state machine safety", "a new holder of an id loses nothing",
        hunt=during("cloned-majority"))  # fmt: skip
def silent_original_counts_as_ended(patch: Patches) -> None:
    patch.set(Processes, "may_be_running", lambda self, peer: 0)


@mutant("advice needs no quorum that is missing", "advice", ADVICE, hunt=ROLLBACK)
def replacement_advised_without_a_quorum(patch: Patches) -> None:
    @patch.around(advice, "if_lost")
    def if_lost(original: Any, directories: str, others_serve: bool | None) -> Any:
        return original(directories, others_serve=True)


@mutant("advice gives up no cluster that serves", "advice", ADVICE, hunt=ROLLBACK)
def force_advised_beside_a_quorum(patch: Patches) -> None:
    patch.set(Waiting, "note_decision", lambda self, view, peer, theirs, decision: None)


@mutant("a join without data can be repeated", "joining", "liveness", hunt=during("failed-join"))
def claimed_id_counts_as_bootstrapped(patch: Patches) -> None:
    @patch.around(introductions, "decide")
    def decide(original: Any, facts: Facts) -> Any:
        return original(facts._replace(id_started=facts.id_started or facts.id_superseded))
