"""Mutants of the rules by which a member that returns with data stops an empty cluster."""

from dataclasses import replace
from typing import Any, Final

from kvstore.server.identity import displacement
from kvstore.server.identity.values import Identity
from kvstore.server.main import identities
from kvstore.server.main.displacement import Displacement
from tests.mutants.patches import Patches
from tests.mutants.written.identity import during
from tests.mutants.written.registry import mutant

YIELDS: Final = "an empty cluster yields to older data"
KEEPS_SERVING: Final = "no stranger stops a healthy cluster"
RETURNING: Final = during("returning-founder", members=1)
HARMLESS: Final = during("harmless-return", members=1)


async def _always(*arguments: Any) -> bool:
    return True


@mutant("older data stops an empty cluster", "identity", YIELDS, hunt=RETURNING)
def returned_data_is_ignored(patch: Patches) -> None:
    patch.set(identities, "displaced_founder", lambda *arguments: None)


@mutant("a replaced founder's data counts too", "identity", YIELDS, hunt=RETURNING)
def returned_data_needs_the_founders_id(patch: Patches) -> None:
    patch.set(displacement, "is_founder", lambda info, token: False)


@mutant("a stopped cluster serves no reads", "identity", YIELDS, hunt=RETURNING)
def stopped_cluster_serves_reads(patch: Patches) -> None:
    patch.set(Displacement, "refuse_data", lambda self, method, request: None)


@mutant("the stop survives a restart", "identity", YIELDS, hunt=RETURNING)
def stop_ends_with_the_process(patch: Patches) -> None:
    @patch.around(Displacement, "refuse_data")
    def refuse_data(original: Any, self: Displacement, *arguments: Any) -> None:
        if self._checks:
            original(self, *arguments)


@mutant("a clone elsewhere stops nobody", "identity", KEEPS_SERVING, hunt=HARMLESS)
def any_host_stops_a_cluster(patch: Patches) -> None:
    patch.set(Displacement, "_answers", _always)


@mutant("an admitted founder stops nobody", "identity", KEEPS_SERVING, hunt=HARMLESS)
def admitted_founder_stops_a_cluster(patch: Patches) -> None:
    patch.set(displacement, "is_missing", lambda info: True)


@mutant("a lagging member stops nobody", "identity", KEEPS_SERVING, hunt=HARMLESS)
def stale_list_stops_a_cluster(patch: Patches) -> None:
    patch.set(Displacement, "_is_still_missing", _always)


@mutant("an added member stops nobody", "identity", KEEPS_SERVING, hunt=HARMLESS)
def newcomer_stops_a_cluster(patch: Patches) -> None:
    patch.set(displacement, "is_founder", lambda info, token: True)


@mutant("a restored cluster keeps serving", "identity", KEEPS_SERVING, hunt=HARMLESS)
def old_member_stops_a_restored_cluster(patch: Patches) -> None:
    patch.set(displacement, "began_empty", lambda identity: True)


@mutant("a later cluster stops nobody", "identity", KEEPS_SERVING, hunt=HARMLESS)
def later_cluster_stops_an_older_one(patch: Patches) -> None:
    @patch.around(displacement, "is_older")
    def is_older(original: Any, one: Identity, other: Identity) -> Any:
        undated = one.cluster_incarnation and replace(one.cluster_incarnation, founded_ms=0)
        return original(replace(one, cluster_incarnation=undated), other)


@mutant("a member without data stops nobody", "identity", KEEPS_SERVING, hunt=HARMLESS)
def unwritten_store_stops_a_cluster(patch: Patches) -> None:
    patch.set(displacement, "has_data", lambda theirs: True)
