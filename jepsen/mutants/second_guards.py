"""Removes guards that would hide another mutant's bug, so that the checks can be tested on it."""

from __future__ import annotations

from jepsen.mutants.registry import Patches
from kvstore.server.identity.forks import ForkDetector
from kvstore.server.identity.values import Relation
from raft import election, rollbacks


def without_rollback_guards(patch: Patches) -> None:
    """Let members work together that have committed different entries, whatever the cause."""
    patch.set(ForkDetector, "compare", lambda self, view, peer, theirs: Relation.SAME_LOG)
    patch.set(rollbacks, "contradicts", lambda r, m: False)
    patch.set(rollbacks, "lacks_commit", lambda r, m: False)
    patch.set(election, "_is_behind_commit", lambda r, m: False)
