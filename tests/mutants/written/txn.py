"""Mutants of transactions and single writes: atomicity, compares, responses."""

from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from kvstore.api.errors import EtcdError
from kvstore.pb.rpc_pb2 import Compare
from kvstore.server.apply import compares, fast_path, operations, txn
from kvstore.server.mvcc.keyvalue import length_delimited
from kvstore.server.mvcc.steps import Steps, drain
from kvstore.server.mvcc.store import WriteTxn
from tests.mutants.patches import Patches
from tests.mutants.written.registry import Sim, mutant

RESPONSES = ("answers agree with the history", "acknowledged writes are there",
           "stale read or write", "a compare tells the truth")  # fmt: skip
BROKEN = ("a member fails", "a member fails")
STATES = ("equal index, equal state", "equal revision, equal events", "dense revisions")


@mutant("prev_kv is what was there before", "PUT-06", *RESPONSES)
def prev_kv_shows_the_new_value(patch: Patches) -> None:
    def put(original: Any, t: WriteTxn, store: Any, lessor: Any, request: Any, *rest: Any) -> bytes:
        body = original(t, store, lessor, request, *rest)
        return length_delimited(b"\x12", store.get(request.key)) if request.prev_kv else body

    patch.around(operations, "put_in")(put)
    patch.around(txn, "put_in")(put)


@mutant("a deletion answers what it deleted", "DEL-04", *RESPONSES)
def deletion_answers_without_the_last_prev_kv(patch: Patches) -> None:
    @patch.around(operations, "delete_range_in")
    def delete(
        original: Any, t: WriteTxn, store: Any, lessor: Any, request: Any, *rest: Any
    ) -> Steps[list[bytes]]:
        pieces: list[bytes] = yield from original(t, store, lessor, request, *rest)
        return pieces if request.range_end else pieces[:1]


@mutant("compares see the state before the transaction", "TXN-04", *RESPONSES)
def compares_of_missing_keys_pass(patch: Patches) -> None:
    patch.set(compares, "_missing_holds", lambda compare: True)


@mutant("a compare of equal is equal", "TXN-02", *RESPONSES)
def equal_means_not_less(patch: Patches) -> None:
    @patch.around(compares, "_passes")
    def passes(original: Any, actual: Any, wanted: Any, result: int) -> bool:
        if result == Compare.EQUAL:
            return bool(actual >= wanted)
        return bool(original(actual, wanted, result))


@mutant("the usual transaction compares, too", "TXN-02", *RESPONSES)
def usual_transaction_always_succeeds(patch: Patches) -> None:
    patch.set(fast_path, "all_hold", lambda *_: True)


@mutant("a failed compare takes the other branch", "TXN-01", *RESPONSES)
def failed_compare_answers_success(patch: Patches) -> None:
    @patch.around(txn, "_plan")
    def plan(original: Any, *arguments: Any) -> Steps[Any]:
        return (yield from original(*arguments))._replace(succeeded=True)


@mutant("all compares must hold", "TXN-01", *RESPONSES)
def one_compare_is_enough(patch: Patches) -> None:
    @patch.around(txn, "all_hold")
    def hold(original: Any, store: Any, wanted: Any, *rest: Any) -> Steps[bool]:
        for compare in wanted:
            if (yield from original(store, [compare], *rest)):
                return True
        return not wanted


@mutant("a compare over a range holds for all of its keys", "TXN-06", *RESPONSES)
def range_compare_looks_at_one_key(patch: Patches) -> None:
    @patch.around(compares, "keys_at")
    def keys_at(original: Any, *arguments: Any) -> Any:
        found, cursor = original(*arguments)
        return found, None if found else cursor


@mutant("a transaction sees its own writes", "TXN-08", *RESPONSES)
def transaction_reads_the_state_before_it(patch: Patches) -> None:
    @patch.around(txn, "_read")
    def read(original: Any, store: Any, request: Any, room: Any) -> Steps[list[bytes]]:
        store.pause_write()
        pieces: list[bytes] = drain(original(store, request, room))
        store.resume_write()
        yield
        return pieces


@mutant("a transaction that fails leaves no trace", "TXN-14, scenario 21", *RESPONSES, *STATES,
        *BROKEN, "a refused write never shows")  # fmt: skip
def failing_transaction_writes_its_first_half(patch: Patches) -> None:
    @patch.around(txn, "_check")
    def check(original: Any, store: Any, lessor: Any, plan: Any) -> None:
        try:
            original(store, lessor, plan)
        except BaseException:
            written = store.begin()
            for tag, op in plan.ops:
                if tag is txn._PUT and not op.lease:
                    operations.put_in(written, store, lessor, op, True)
                elif tag is txn._PUTS and not op[0][2]:
                    txn._put_all(written, lessor, op[:1])
                else:
                    break
            written.commit()
            raise


@mutant("a nested transaction compares with the state before the outer one", "TXN-07", *RESPONSES,
        *STATES, hunt=Sim(members=1, transactors=2, watchers=0))  # fmt: skip
def nested_compares_see_outer_writes(patch: Patches) -> None:
    plan_of = txn._plan

    @patch.around(txn, "_plan")
    def plan(original: Any, store: Any, request: Any, work: Any) -> Steps[Any]:
        found = yield from original(store, request, work)
        return SimpleNamespace(**found._asdict(), request=request)

    @patch.around(txn, "_run")
    def run(
        original: Any, t: WriteTxn, store: Any, lessor: Any, plan: Any, room: Any, work: Any
    ) -> Any:
        if t.changed:  # only a nested transaction can begin after a write
            before, store.revision = store.revision, store.newest
            again = drain(plan_of(store, plan.request, work))
            store.revision = before
            with suppress(EtcdError):  # it is too late to refuse the other branch
                txn._check(store, lessor, again)
                plan = again
        return original(t, store, lessor, plan, room, work)


@mutant("a deletion of many keys is one revision", "DEL-03", *RESPONSES, *STATES)
def range_deletion_takes_several_revisions(patch: Patches) -> None:
    @patch.around(WriteTxn, "delete_many")
    def delete(original: Any, self: WriteTxn, keys: Any) -> None:
        for key in keys:
            if self._events:
                self.commit()
                WriteTxn.__init__(self, self._store)
            original(self, [key])
