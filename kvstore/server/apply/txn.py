"""Run a transaction: evaluate its compares, check the chosen branch, then write.

The three steps never mix. `_plan` evaluates every compare against the state before the transaction
(TXN-07). `_check` refuses operations of the taken path that cannot succeed (TXN-13..16). `_run`
writes and cannot fail. The trade-off: planning adds one more walk over nested transactions, but a
failing transaction leaves no trace (TXN-14). Compares, ranges and deletions run in slices.

Only the member that the client called builds the response, and only up to its size limit. On the
other members, and when the log is replayed, nobody would use what the ranges return.
"""

from operator import attrgetter
from typing import Any, NamedTuple

from kvstore.api import errors
from kvstore.api.errors import EtcdError
from kvstore.pb.rpc_pb2 import RangeRequest, TxnRequest
from kvstore.server.apply.compares import all_hold
from kvstore.server.apply.operations import (
    MAX_RESPONSE_BYTES,
    Pieces,
    Response,
    check_previous_exists,
    check_put_state,
    delete_range_in,
    finish,
    put_in,
    range_response_steps,
    response_budget,
    run_to_end,
)
from kvstore.server.apply.ports import Lessor
from kvstore.server.mvcc.keyvalue import varint
from kvstore.server.mvcc.range import ResponseBudget
from kvstore.server.mvcc.steps import SLICE_BYTES, SLICE_KEYS, Slice, Steps
from kvstore.server.mvcc.store import Store, WriteTxn

SUCCEEDED = b"\x10\x01"
"""The encoded field `succeeded = true` of a TxnResponse."""

_EMPTY_HEADER = b"\n\x00"
# Tags of the members of ResponseOp, and of TxnResponse.responses.
_RANGE = b"\n"
_PUT = b"\x12"
_DELETE_RANGE = b"\x1a"
_TXN = b'"'
_RESPONSE = b"\x1a"
_PUTS = b"puts"
"""A plan's tag for a run of puts that do not depend on their keys' previous values."""

_put_fields = attrgetter("key", "value", "lease")
_put_options = attrgetter("prev_kv", "ignore_value", "ignore_lease")
_NO_OPTIONS = (False, False, False)


def is_read_only_txn(request: TxnRequest) -> bool:
    """Return whether the transaction can be served without the log (TXN-21).

    This holds if every operation of both branches is a Range. A nested transaction never counts as
    read-only (TXN-23).
    """
    return all(
        op.WhichOneof("request") == "request_range"
        for branch in (request.success, request.failure)
        for op in branch
    )


def apply_txn(store: Store, lessor: Lessor, request: TxnRequest, answered: bool = True) -> Response:
    """Run a transaction.

    Args:
        answered: whether a caller on this member waits for the response; otherwise the body is
            empty.

    Raises:
        EtcdError: LEASE_NOT_FOUND, KEY_NOT_FOUND, FUTURE_REV or COMPACTED on the taken path, or
            RESPONSE_TOO_LARGE, with nothing written; or APPLIED_WITHOUT_RESPONSE.
    """
    return run_to_end(txn_steps(store, lessor, request, answered))


def txn_steps(store: Store, lessor: Lessor, request: TxnRequest, answered: bool) -> Steps[Pieces]:
    """Like `apply_txn`, but in steps. Nothing else may write between the steps."""
    work = Slice(store.slice_keys)
    plan = yield from _plan(store, request, work)
    _check(store, lessor, plan)
    store.txns += 1
    if not answered and all(tag is _RANGE for tag, _ in plan.ops):
        return store.revision, []
    txn = store.begin()
    budget = response_budget(answered)
    pieces = yield from _run(txn, store, lessor, plan, budget, work)
    return finish(txn, store, budget, answered), pieces


def read_only_response_steps(store: Store, request: TxnRequest) -> Steps[Pieces]:
    """Run a transaction that satisfies `is_read_only_txn`, in slices (see `mvcc.steps`).

    All compares and reads see the same revision (TXN-25). The body is returned in pieces.

    Raises:
        EtcdError: FUTURE_REV, COMPACTED or RESPONSE_TOO_LARGE.
    """
    now = store.revision
    work = Slice()
    budget = ResponseBudget(MAX_RESPONSE_BYTES)
    compacted = store.compact_revision
    with store.pinned(max(compacted, 0)):  # pin every revision that may be read
        succeeded = yield from all_hold(store, request.compare, now, work)
        reads = [op.request_range for op in (request.success if succeeded else request.failure)]
        for read in reads:
            _check_range(read, now, compacted)
        header = inner_header(now)
        pieces = [SUCCEEDED] if succeeded else []
        for read in reads:
            _, body = yield from range_response_steps(store, read, budget, now)
            size = _respond(pieces, _RANGE, header, body)
            if _fills(work, read, size) and read is not reads[-1]:
                yield
    return now, pieces


class _Plan(NamedTuple):
    """The branch that the compares chose. Each operation is a tag and its request; for a nested
    transaction, its plan; for `_PUTS`, a list of (key, value, lease). An operation without a
    request has no tag."""

    succeeded: bool
    ops: list[tuple[bytes, Any]]


def _plan(store: Store, request: TxnRequest, work: Slice) -> Steps[_Plan]:
    compares = request.compare
    succeeded = not compares or (yield from all_hold(store, compares, store.revision, work))
    ops: list[tuple[bytes, Any]] = []
    puts: list[tuple[bytes, bytes, int]] | None = None
    for op in request.success if succeeded else request.failure:
        kind = op.WhichOneof("request")
        if kind == "request_put" and _put_options(put := op.request_put) == _NO_OPTIONS:
            if puts is None or len(puts) >= work.keys:
                ops.append((_PUTS, puts := []))
            puts.append(_put_fields(put))
            continue
        puts = None
        if kind == "request_txn":
            ops.append((_TXN, (yield from _plan(store, op.request_txn, work))))
        else:
            ops.append((_TAGS[kind], kind and getattr(op, kind)))
    return _Plan(succeeded, ops)


_TAGS = {
    None: b"",
    "request_range": _RANGE,
    "request_put": _PUT,
    "request_delete_range": _DELETE_RANGE,
}


def _check(store: Store, lessor: Lessor, plan: _Plan) -> None:
    for tag, op in plan.ops:
        if tag is _PUTS:
            for _, _, lease in op:
                if lease and not lessor.exists(lease):
                    raise EtcdError(errors.LEASE_NOT_FOUND)
        elif tag is _RANGE:
            _check_range(op, store.revision, store.compact_revision)
        elif tag is _PUT:
            check_previous_exists(store, op)  # only in a transaction does etcd check this first
            check_put_state(store, lessor, op)
        elif tag is _TXN:
            _check(store, lessor, op)
        elif not tag:
            raise EtcdError(errors.KEY_NOT_FOUND)  # the same error as `checks` raises


def _check_range(request: RangeRequest, now: int, compacted: int) -> None:
    """Raise FUTURE_REV or COMPACTED (TXN-15). Negative revisions are compared too (TXN-16)."""
    revision = request.revision
    if revision > now:
        raise EtcdError(errors.FUTURE_REV)
    if revision != 0 and revision < compacted:
        raise EtcdError(errors.COMPACTED)


def _run(
    txn: WriteTxn, store: Store, lessor: Lessor, plan: _Plan, budget: ResponseBudget, work: Slice
) -> Steps[list[bytes]]:
    """Run the plan. Return the TxnResponse without its header; nothing if the budget runs out."""
    pieces = [SUCCEEDED] if plan.succeeded else []
    for tag, op in plan.ops:
        body: list[bytes] = []
        if tag is _PUTS:
            _put_all(txn, lessor, op)
        elif tag is _RANGE:
            body = yield from _read(store, op, budget)
        elif tag is _PUT:
            body = [put_in(txn, store, lessor, op, budget.left > 0)]
            budget.take(len(body[0]))
        elif tag is _DELETE_RANGE:
            body = yield from delete_range_in(txn, store, lessor, op, budget, work)
        else:
            body = yield from _run(txn, store, lessor, op, budget, work)
        size = 0
        if budget.left:
            header = _EMPTY_HEADER if tag is _TXN else inner_header(store.newest)
            size = _respond(pieces, _PUT if tag is _PUTS else tag, header, body)
            if tag is _PUTS:
                pieces[-1] *= len(op)
        if tag is _RANGE and budget.left:
            full = _fills(work, op, size)
        else:
            full = work.fills(len(op) if tag is _PUTS else 1, size)
        if full:
            yield
    return pieces if budget.left else []


def _put_all(txn: WriteTxn, lessor: Lessor, puts: list[tuple[bytes, bytes, int]]) -> None:
    lessor.detach_many(txn.put_many(puts))
    for key, _, lease in puts:
        if lease:
            lessor.attach(lease, key)


def _read(store: Store, request: RangeRequest, budget: ResponseBudget) -> Steps[list[bytes]]:
    """Return the RangeResponse without its header; nothing if the budget runs out."""
    if not budget.left:
        return []
    try:
        return (yield from range_response_steps(store, request, budget))[1]
    except EtcdError:
        assert not budget.left, "the checks before the first write refuse any other error"
        return []


def _fills(work: Slice, read: RangeRequest, size: int) -> bool:
    """Charge a read to `work`, and return whether to pause. Scans cost more than `size` shows."""
    return work.fills(SLICE_KEYS // 4 if read.range_end or read.keys_only else 1, size)


def inner_header(revision: int) -> bytes:
    """Return the header field of an inner response, which only has a revision (TXN-19)."""
    number = varint(revision)
    return b"\n%c\x18%b" % (len(number) + 1, number)


def _respond(pieces: list[bytes], tag: bytes, header: bytes, body: list[bytes]) -> int:
    """Append a ResponseOp to a TxnResponse's pieces, joined if it is short. Return its size."""
    size = len(header) + sum(map(len, body))
    length = varint(size)
    head = _RESPONSE, varint(1 + len(length) + size), tag, length, header
    if size < SLICE_BYTES:
        pieces.append(b"".join((*head, *body)))
    else:
        pieces += (b"".join(head), *body)
    return size
