"""Mutants of the services in front of the member core. Only real processes show them."""

import inspect
import time
from typing import Any

from kvstore.api.errors import RAFT_PROPOSAL_DROPPED
from kvstore.server.apply import applier
from kvstore.server.lease.lessor import Lessor
from kvstore.server.node.lease_keeper import LeaseKeeper
from kvstore.server.node.request import Kind
from kvstore.server.services.core import Core
from kvstore.server.services.kv import KVService
from kvstore.server.storage.backend.lmdb import LmdbBackend
from tests.mutants.patches import Patches
from tests.mutants.written.registry import Chaos, mutant

STALE = ("linearizable: not linearizable", "revisions: stale read", "revisions: against real time",
         "append: G-single-realtime", "append: G1c-realtime", "append: G0-realtime",
         "append: G2-realtime")  # fmt: skip
BREAKS = ("isolate-leader", "pause-leader", "partition-halves", "kill")


@mutant("Range is linearizable", "RFT-01, JEP-01", *STALE,
        hunt=Chaos(("register",), BREAKS))  # fmt: skip
def ranges_answered_from_local_state(patch: Patches) -> None:
    patch.set(KVService, "fast_get", lambda self, call, body: False)

    @patch.around(KVService, "range")
    def answer(original: Any, self: KVService, call: Any, request: Any) -> Any:
        request.serializable = True
        return original(self, call, request)


@mutant("a read-only transaction is linearizable", "TXN-22", *STALE,
        hunt=Chaos(("append",), BREAKS))  # fmt: skip
def read_only_transactions_answered_from_local_state(patch: Patches) -> None:
    from kvstore.server.services import kv

    def admit(original: Any, *arguments: Any) -> Any:
        admitted = original(*arguments)
        return admitted and admitted._replace(serializable=True)

    patch.around(kv, "admit_txn")(admit)
    patch.around(kv, "admit_simple")(admit)


@mutant("a put is answered when it is committed", "RFT-09", "set: lost write", *STALE,
        hunt=Chaos(("set",), ("kill-leader", "isolate-leader")))  # fmt: skip
def puts_answered_when_received(patch: Patches) -> None:
    @patch.around(Core, "propose_call")
    def propose_call(original: Any, self: Core, call: Any, kind: Kind, caller: Any = None) -> None:
        if kind != Kind.PUT:
            original(self, call, kind, caller)
            return
        self.member.propose(kind, call.body, lambda result: None)
        call.reply(self.header(self.store.revision))


@mutant("a time-out is no refusal", "RFT-21, JEP-08", "set: failed write is there",
        "linearizable: not linearizable", "revisions: value out of nowhere",
        hunt=Chaos(("set", "register"), ("isolate-leader", "pause-leader")))  # fmt: skip
def leader_change_called_a_refusal(patch: Patches) -> None:
    from kvstore.server.node.member import Member

    @patch.around(Member, "_leader_changed")
    def changed(original: Any, self: Member) -> None:
        self.proposals.stop(RAFT_PROPOSAL_DROPPED)
        original(self)


@mutant("a deposed leader answers no keep-alive", "LSE-09, scenario 4", "lease: lease revived",
        "lease: lease ended early",
        hunt=Chaos(("lease",), ("pause-leader",), seconds=30.0, fault_s=7.0))  # fmt: skip
def deposed_leader_renews(patch: Patches) -> None:
    @patch.instead(LeaseKeeper, "renew")
    def renew(self: LeaseKeeper, lease_ids: Any, done: Any) -> None:
        found = map(self._lessor._leases.get, lease_ids)
        done([0 if lease is None else lease.ttl_s for lease in found])

    patch.set(LeaseKeeper, "renew_for", lambda *_: None)


@mutant("a lease that nobody renews ends on time", "LSE-20", "expiry: lease ended late",
        hunt=Chaos(("expiry",), ("compact",)))  # fmt: skip
def leases_expire_late(patch: Patches) -> None:
    @patch.around(Lessor, "has_due")
    def has_due(original: Any, self: Lessor, now: float) -> Any:
        return original(self, now - 2.0)


@mutant("a lease lasts its TTL after a change of leaders", "LSE-21", "lease: lease ended early",
        hunt=Chaos(("lease",), ("kill-leader", "move-leader")))  # fmt: skip
def leases_end_with_their_leader(patch: Patches) -> None:
    @patch.around(Lessor, "promote")
    def promote(original: Any, self: Lessor, now: float, extend: float) -> None:
        original(self, now - 10.0, 0.0)


@mutant("keys of a lease are deleted in one order everywhere", "LSE-12", "hashes: members differ",
        hunt=Chaos(("lease",), ("kill",)))  # fmt: skip
def lease_keys_deleted_in_hash_order(patch: Patches) -> None:
    @patch.around(applier, "delete_keys_in")
    def delete(original: Any, txn: Any, store: Any, lessor: Lessor, keys: Any) -> Any:
        return original(txn, store, lessor, set(keys))


@mutant("defragmentation keeps what is not committed", "MNT-10, scenario 24",
        "hashes: members differ", "logs: crash in the log", "set: lost write",
        "linearizable: not linearizable", "revisions: stale read",
        hunt=Chaos(("register", "set"), ("defragment",)))  # fmt: skip
def defragmentation_forgets_pending_writes(patch: Patches) -> None:
    from kvstore.server.storage.backend.contract import WriteBuffer

    @patch.around(LmdbBackend, "switch")
    def switch(original: Any, self: LmdbBackend) -> Any:
        self._buffer = WriteBuffer()
        return original(self)


@mutant("the clock on the wall decides nothing", "scenario 8", "lease: lease ended early",
        hunt=Chaos(("lease",), ("wall-clock",), seconds=30.0, fault_s=5.0))  # fmt: skip
def leases_live_by_the_wall_clock(patch: Patches) -> None:
    # All methods that take a time must agree on the clock, or no lease ever expires.
    times = {"now", "latest"}
    for name, method in inspect.getmembers(Lessor, inspect.isfunction):
        if name.startswith("_") or times.isdisjoint(inspect.signature(method).parameters):
            continue

        @patch.around(Lessor, name)
        def on_the_wall(original: Any, *arguments: Any, **named: Any) -> Any:
            call = inspect.signature(original).bind(*arguments, **named)
            for parameter in times.intersection(call.arguments):
                call.arguments[parameter] += time.time() - time.monotonic()
            return original(*call.args, **call.kwargs)
