"""Disables the server's redundant safety checks, which would hide another mutant's bug."""

from kvstore.server.identity.forks import ForkDetector
from kvstore.server.identity.values import Relation
from raft import election, rollbacks
from tests.mutants.patches import Patches


def without_rollback_checks(patch: Patches) -> None:
    """Let members with different committed entries work together."""
    patch.set(ForkDetector, "compare", lambda self, view, peer, theirs: Relation.SAME_LOG)
    patch.set(rollbacks, "contradicts", lambda r, m: False)
    patch.set(rollbacks, "lacks_commit", lambda r, m: False)
    patch.set(election, "_is_behind_commit", lambda r, m: False)
