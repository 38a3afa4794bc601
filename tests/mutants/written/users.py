"""Mutants of authentication, each of which omits a user or permission check."""

from dataclasses import replace
from typing import Any, Final

from kvstore.server.auth import authorization, checks
from kvstore.server.auth.tokens import SimpleTokens
from kvstore.server.node import as_user
from kvstore.server.services.callers import Callers
from kvstore.testing.simulation.machines.random_config import RandomConfig
from tests.mutants.patches import Patches
from tests.mutants.written.registry import Sim, mutant

WITH_USERS: Final = Sim(around=RandomConfig(users=True), clients=6, watchers=0)
LAGGING: Final = Sim(
    around=RandomConfig(users=True),
    clients=6,
    watchers=0,
    faults=("partition", "pause", "one_way"),
)
"""Faults that leave members with a stale auth state."""
UNDISTURBED: Final = replace(
    WITH_USERS, members=1, clients=8, transactors=0, faults=("defragment",), chaos_s=60.0
)
"""A nearly fault-free simulation, so that leases get keys and outlive permission changes."""
RESPONSES: Final = "answers agree with the history"
WRITES: Final = "a refused write never shows"


@mutant("requests are checked when they arrive", "AUT-19", RESPONSES, hunt=WITH_USERS)
def no_check_at_arrival(patch: Patches) -> None:
    patch.set(Callers, "check", lambda self, call, request: None)


@mutant("writes are checked again when they are applied", "AUT-19", WRITES, hunt=LAGGING)
def no_check_at_apply(patch: Patches) -> None:
    patch.set(as_user, "check", lambda *_: None)


@mutant("reads are checked again once the member is up to date", "AUT-19", RESPONSES, hunt=LAGGING)
def no_check_after_the_read_index(patch: Patches) -> None:
    patch.set(Callers, "check_again", lambda self, call, request: None)


@mutant("compares need READ", "AUT-25", RESPONSES, hunt=WITH_USERS)
def compares_need_no_permission(patch: Patches) -> None:
    @patch.around(checks, "_may_txn")
    def may(original: Any, grants: Any, request: Any, leases: Any, attached: Any) -> Any:
        stripped = type(request)(success=request.success, failure=request.failure)
        return original(grants, stripped, leases, attached)


@mutant("permissions hold in nested transactions", "AUT-25", RESPONSES, WRITES, hunt=WITH_USERS)
def nested_transactions_need_no_permission(patch: Patches) -> None:
    @patch.around(checks, "_may_op")
    def may(original: Any, grants: Any, op: Any, leases: Any, attached: Any) -> Any:
        return op.HasField("request_txn") or original(grants, op, leases, attached)


@mutant("both branches need permission, whichever is taken", "AUT-25", RESPONSES, hunt=WITH_USERS)
def failure_branch_needs_no_permission(patch: Patches) -> None:
    @patch.around(checks, "_may_txn")
    def may(original: Any, grants: Any, request: Any, leases: Any, attached: Any) -> Any:
        stripped = type(request)(compare=request.compare, success=request.success)
        return original(grants, stripped, leases, attached)


@mutant("the previous value needs READ", "AUT-24", RESPONSES, hunt=WITH_USERS)
def previous_value_needs_no_permission(patch: Patches) -> None:
    @patch.instead(checks, "_may_put_key")
    def may(grants: Any, request: Any) -> Any:
        return grants.write.covers(request.key)


@mutant("a lease with keys of others is theirs, too", "AUT-26", WRITES, hunt=UNDISTURBED)
def leases_need_no_permission(patch: Patches) -> None:
    patch.set(checks, "may_attach", lambda grants, lease_id, leases: True)


@mutant("a watch needs READ on its interval", "WCH-52", RESPONSES, hunt=WITH_USERS)
def watches_need_no_permission(patch: Patches) -> None:
    @patch.instead(Callers, "check_watch")
    async def check(self: Callers, call: Any, request: Any) -> str:
        return "root"


@mutant("while authentication is on, an entry names who has asked", "AUT-19", WRITES, hunt=LAGGING)
def entries_need_no_name(patch: Patches) -> None:
    @patch.around(as_user, "check")
    def check(original: Any, users: Any, identity: Any, *entry: Any) -> None:
        if identity is not None:
            original(users, identity, *entry)


@mutant("a new password ends the tokens of the old one", "AUT-14", RESPONSES, hunt=WITH_USERS)
def tokens_survive_a_new_password(patch: Patches) -> None:
    patch.set(SimpleTokens, "forget_user", lambda self, user: None)


@mutant("a request from before the last change of users is refused", "AUT-16", WRITES,
        hunt=LAGGING)  # fmt: skip
def old_revision_is_accepted(patch: Patches) -> None:
    patch.set(authorization, "_outdated", lambda grants: grants)
