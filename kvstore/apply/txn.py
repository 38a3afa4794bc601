"""Transactions: compares, then checks of the taken path, then the writes.

The three steps never mix. `_plan` evaluates every compare against the state before the transaction
(TXN-07). `_check` refuses operations of the taken path that cannot succeed (TXN-13..16). `_run`
writes and cannot fail. The trade-off: planning adds one more walk over nested transactions, but a
failing transaction leaves no trace (TXN-14).

Only the member that the client called builds the answer, and only as far as there is room for it.
On the other members, and when the log is replayed, nobody would use what the ranges return.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple, TypeVar

from kvstore import errors
from kvstore.apply.operations import (
    MAX_ANSWER_BYTES,
    Answer,
    check_put_state,
    delete_range_in,
    encode_range,
    finish,
    put_in,
    range_body,
    room_for,
)
from kvstore.apply.ports import Lessor
from kvstore.errors import EtcdError
from kvstore.mvcc.index import KeyRecord
from kvstore.mvcc.keyvalue import length_delimited, varint
from kvstore.mvcc.range import Room, interval, range_steps
from kvstore.mvcc.steps import SLICE_BYTES, Steps, drain
from kvstore.mvcc.store import Store, WriteTxn
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.pb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest

_EMPTY_HEADER = b"\n\x00"
_SUCCEEDED = b"\x10\x01"
# Tags of the members of ResponseOp, and of TxnResponse.responses.
_RANGE, _PUT, _DELETE_RANGE, _TXN = b"\n", b"\x12", b"\x1a", b'"'
_RESPONSE = b"\x1a"

Comparable = TypeVar("Comparable", int, bytes)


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


def is_serializable_txn(request: TxnRequest) -> bool:
    """Return whether a read-only transaction may be answered from local state.

    This holds if it has operations and all are serializable Ranges. Unlike in etcd, a transaction
    with only compares is linearizable (TXN-22).
    """
    ops = [*request.success, *request.failure]
    return bool(ops) and all(
        op.WhichOneof("request") == "request_range" and op.request_range.serializable for op in ops
    )


def apply_txn(store: Store, lessor: Lessor, request: TxnRequest, answered: bool = True) -> Answer:
    """Run a transaction.

    Args:
        answered: whether a caller on this member waits for the answer; otherwise the body is empty.

    Raises:
        EtcdError: LEASE_NOT_FOUND, KEY_NOT_FOUND, FUTURE_REV or COMPACTED on the taken path, with
            nothing written; or ANSWER_TOO_LARGE, with everything written.
    """
    succeeded = all(_holds(store, compare) for compare in request.compare)
    ops = request.success if succeeded else request.failure
    if len(ops) == 1 and ops[0].WhichOneof("request") == "request_put":
        return _put_alone(store, lessor, ops[0].request_put, succeeded, answered)
    plan = _plan_taken(store, succeeded, ops)
    _check(store, lessor, plan)
    store.txns += 1
    txn, room = store.begin(), room_for(answered)
    body = _run(txn, store, lessor, plan, room)
    return finish(txn, room, answered), body


def _put_alone(
    store: Store, lessor: Lessor, request: PutRequest, succeeded: bool, answered: bool
) -> Answer:
    """Carry out a taken branch that is one put: what most writing transactions are."""
    check_put_state(store, lessor, request)
    store.txns += 1
    txn = store.begin()
    body = put_in(txn, store, lessor, request, answered)
    revision = txn.commit()
    if not answered:
        return revision, b""
    if len(body) >= MAX_ANSWER_BYTES:
        raise EtcdError(errors.ANSWER_TOO_LARGE)
    response = length_delimited(_PUT, _inner_header(revision) + body)
    return revision, _txn_response(succeeded, (response,))


def read_only_txn_body(store: Store, request: TxnRequest) -> Answer:
    """Run a transaction that satisfies `is_read_only_txn`, in one go. Raises EtcdError."""
    return drain(read_only_txn_steps(store, request))


def read_only_txn_steps(store: Store, request: TxnRequest) -> Steps[Answer]:
    """Run a transaction that satisfies `is_read_only_txn`, in slices (see `kvstore.mvcc.steps`).

    All reads see the same revision (TXN-25). The first slice does compares and checks.

    Raises:
        EtcdError: FUTURE_REV, COMPACTED or ANSWER_TOO_LARGE.
    """
    plan = _plan(store, request)
    for op in plan.ops:
        _check_range(store, op.request_range)
    now = lowest = store.revision
    for op in plan.ops:
        if 0 < op.request_range.revision < lowest:
            lowest = op.request_range.revision
    responses, room, size = [], Room(MAX_ANSWER_BYTES), 0
    with store.pinned(lowest):
        for op in plan.ops:
            if size >= SLICE_BYTES:
                size = 0
                yield
            found = yield from range_steps(store, op.request_range, now, room)
            body = _inner_header(now) + encode_range(found)
            responses.append(length_delimited(_RANGE, body))
            # Only the answer to a plain get shows how much was read for it.
            plain = not (op.request_range.range_end or op.request_range.keys_only)
            size += len(body) if plain else SLICE_BYTES
    return now, _txn_response(plan.succeeded, responses)


class _Plan(NamedTuple):
    """The taken path: the chosen branch, and the plans of its nested transactions, in order."""

    succeeded: bool
    ops: Sequence[RequestOp]
    nested: list[_Plan]


def _plan(store: Store, request: TxnRequest) -> _Plan:
    succeeded = all(_holds(store, compare) for compare in request.compare)
    return _plan_taken(store, succeeded, request.success if succeeded else request.failure)


def _plan_taken(store: Store, succeeded: bool, ops: Sequence[RequestOp]) -> _Plan:
    nested = [
        _plan(store, op.request_txn) for op in ops if op.WhichOneof("request") == "request_txn"
    ]
    return _Plan(succeeded, ops, nested)


# Compares.


def _holds(store: Store, compare: Compare) -> bool:
    """Evaluate a compare. Over an interval, every key must pass (TXN-06)."""
    records = store.index.records
    if not compare.range_end:
        record = records.get(compare.key)
        if record is None or not record.version:
            return _missing_holds(compare)
        return _key_holds(store, compare, compare.key, record)
    start, end = interval(compare.key, compare.range_end)
    empty = True
    for key in store.index.live.irange(start, end, (True, False)):
        empty = False
        if not _key_holds(store, compare, key, records[key]):
            return False
    return _missing_holds(compare) if empty else True


def _missing_holds(compare: Compare) -> bool:
    """Compare with a missing key: numbers count as 0, a value never passes (TXN-04, TXN-05)."""
    if compare.target == Compare.VALUE:
        return False
    return _passes(0, _wanted_number(compare), compare.result)


def _key_holds(store: Store, compare: Compare, key: bytes, record: KeyRecord) -> bool:
    target = compare.target
    if target == Compare.MOD:
        return _passes(record.revisions[-1] >> 1, compare.mod_revision, compare.result)
    if target == Compare.VERSION:
        return _passes(record.version, compare.version, compare.result)
    if target == Compare.CREATE:
        return _passes(record.create, compare.create_revision, compare.result)
    if target == Compare.VALUE:
        return _passes(_stored(store, key).value, compare.value, compare.result)
    if target == Compare.LEASE:
        return _passes(_stored(store, key).lease, compare.lease, compare.result)
    return _passes(0, 0, compare.result)


def _stored(store: Store, key: bytes) -> KeyValue:
    key_value: KeyValue = KeyValue.FromString(store.get(key) or b"")
    return key_value


def _wanted_number(compare: Compare) -> int:
    """Return the number of the compare's target, 0 if another or none is set (TXN-03)."""
    match compare.target:
        case Compare.VERSION:
            return compare.version
        case Compare.CREATE:
            return compare.create_revision
        case Compare.MOD:
            return compare.mod_revision
        case Compare.LEASE:
            return compare.lease
        case _:
            return 0


def _passes(actual: Comparable, wanted: Comparable, result: int) -> bool:
    if result == Compare.EQUAL:
        return actual == wanted
    if result == Compare.GREATER:
        return actual > wanted
    if result == Compare.LESS:
        return actual < wanted
    # As in etcd, an unknown result passes.
    return actual != wanted if result == Compare.NOT_EQUAL else True


# Checks of the taken path.


def _check(store: Store, lessor: Lessor, plan: _Plan) -> None:
    nested = iter(plan.nested)
    for op in plan.ops:
        match op.WhichOneof("request"):
            case "request_range":
                _check_range(store, op.request_range)
            case "request_put":
                check_put_state(store, lessor, op.request_put)
            case "request_txn":
                _check(store, lessor, next(nested))
            case None:
                raise EtcdError(errors.KEY_NOT_FOUND)  # as in `checks`, before the proposal


def _check_range(store: Store, request: RangeRequest) -> None:
    """Raise FUTURE_REV or COMPACTED (TXN-15). Negative revisions are compared too (TXN-16)."""
    if request.revision > store.revision:
        raise EtcdError(errors.FUTURE_REV)
    if request.revision != 0 and request.revision < store.compact_revision:
        raise EtcdError(errors.COMPACTED)


# The writes.


def _run(txn: WriteTxn, store: Store, lessor: Lessor, plan: _Plan, room: Room) -> bytes:
    """Carry out the taken path. Return the TxnResponse without its header, b"" without `room`."""
    nested = iter(plan.nested)
    responses = []
    for op in plan.ops:
        match op.WhichOneof("request"):
            case "request_range":
                tag, body = _RANGE, _read(store, op.request_range, room)
            case "request_put":
                tag, body = _PUT, put_in(txn, store, lessor, op.request_put, room.left > 0)
                room.take(len(body))
            case "request_delete_range":
                tag = _DELETE_RANGE
                body = delete_range_in(txn, store, lessor, op.request_delete_range, room)
            case _:
                tag, body = _TXN, _run(txn, store, lessor, next(nested), room)
        if room.left:
            header = _EMPTY_HEADER if tag is _TXN else _inner_header(store.newest)
            responses.append(length_delimited(tag, header + body))
    return _txn_response(plan.succeeded, responses) if room.left else b""


def _read(store: Store, request: RangeRequest, room: Room) -> bytes:
    """Return the RangeResponse without its header, b"" without `room`."""
    if not room.left:
        return b""
    try:
        return range_body(store, request, room)[1]
    except EtcdError:
        assert not room.left, "the checks before the first write refuse any other error"
        return b""


def _inner_header(revision: int) -> bytes:
    """Return the header field of an inner response, which only has a revision (TXN-19)."""
    return length_delimited(b"\n", b"\x18" + varint(revision))


def _txn_response(succeeded: bool, responses: Iterable[bytes]) -> bytes:
    parts = [_SUCCEEDED] if succeeded else []
    parts += [length_delimited(_RESPONSE, response) for response in responses]
    return b"".join(parts)
