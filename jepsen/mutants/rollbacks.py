"""Mutants of the ways back from rollbacks, new addresses and failed joins."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from jepsen.mutants.identity import during
from jepsen.mutants.registry import Patches, mutant
from kvstore.server.identity import advice
from kvstore.server.identity.branches import Branch, Branches
from kvstore.server.identity.moves import Moves
from kvstore.server.identity.processes import Processes
from kvstore.server.identity.values import Introduction
from kvstore.server.identity.waiting import Waiting
from kvstore.server.main.identities import Identities
from raft import rollbacks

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
    patch.set(Branches, "compare", lambda self, peer, theirs: Branch.SAME)


@mutant("a member without a quorum stops none that serves", "rollback",
        "only a quorum stops a serving member", hunt=ROLLBACK)  # fmt: skip
def lone_member_stops_the_majority(patch: Patches) -> None:
    @patch.around(Identities, "_hear_of_other_directory")
    def hear(original: Any, self: Identities, peer: int, theirs: Any, branch: Branch) -> None:
        if self.own.is_superseded_by(theirs.recorded):
            self._give_up(advice.superseded(self._id, self._directories, theirs.has_quorum))
        original(self, peer, theirs, branch)


@mutant("a majority that has moved regains its quorum", "addresses", "liveness", hunt=ADDRESSES)
def moved_majority_waits(patch: Patches) -> None:
    patch.set(Moves, "_majority_has_moved", lambda self, own: False)


@mutant("members that have all moved find each other", "addresses", "liveness", hunt=ADDRESSES)
def moved_members_dial_only_listed_urls(patch: Patches) -> None:
    patch.set(Moves, "other_urls", lambda self, own: {})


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
    patch.set(Waiting, "hear", lambda self, peer, heard: None)


@mutant("a join without data can be repeated", "joining", "liveness", hunt=during("failed-join"))
def claimed_id_counts_as_bootstrapped(patch: Patches) -> None:
    @patch.around(Identities, "_hear_of_earlier_holder")
    def hear(original: Any, self: Identities, theirs: Introduction, conflict: Any) -> None:
        started = theirs.started or theirs.recorded not in (None, self.own.claim)
        original(self, replace(theirs, started=started), conflict)
