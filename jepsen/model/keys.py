"""The rules of the KV service."""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from jepsen.model.kv import Model, contains
from jepsen.model.rule import Rule, empty, refuse_with, require
from jepsen.model.state import State
from kvstore.api import errors
from kvstore.api.errors import Status
from kvstore.pb.rpc_pb2 import (
    CORRUPT,
    NOSPACE,
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)


def parts(request: Any) -> Iterator[Any]:
    """Yield a request, and all compares and requests in it: both branches, at every depth."""
    yield request
    if isinstance(request, TxnRequest):
        yield from request.compare
        for op in (*request.success, *request.failure):
            yield from parts(_inner(op))


def _inner(op: RequestOp) -> Any:
    """Return an operation's request, or None if it has none."""
    kind = op.WhichOneof("request")
    return kind and getattr(op, kind)


def is_read(request: Any) -> bool:
    """Return whether a request is served without the log (TXN-21, TXN-23)."""
    if isinstance(request, TxnRequest):
        return all(op.HasField("request_range") for op in (*request.success, *request.failure))
    return isinstance(request, RangeRequest)


def execute(state: State, request: Any, response: Any = None) -> Any:
    """Carry out a Range, Put, DeleteRange or Txn."""
    store = state.store
    refusals = [*_malformed(state, request), *_alarmed(state, request)]
    model = Model(store, store.revision, store.revision + 1)
    if None not in parts(request):
        for chosen in model.chosen_requests(request):
            refusals += _impossible(state, chosen)
    refuse_with(refusals)
    expected = model.execute(request)
    store.write(model.written)
    return expected


def _malformed(state: State, request: Any) -> Iterator[Status]:
    """Yield the errors that hold in every state, for both branches (TXN-13)."""
    if not is_read(request) and request.ByteSize() >= state.limits.request_bytes:
        yield errors.REQUEST_TOO_LARGE
    if isinstance(request, TxnRequest) and _has_too_many_ops(request, state.limits.txn_ops):
        yield errors.TOO_MANY_OPS
    for part in parts(request):
        match part:
            case None:
                yield errors.KEY_NOT_FOUND  # TXN-12
            case TxnRequest():
                if _writes_twice(part.success) or _writes_twice(part.failure):
                    yield errors.DUPLICATE_KEY
            case Compare() | RangeRequest() | PutRequest() | DeleteRangeRequest() if not part.key:
                yield errors.EMPTY_KEY
            case PutRequest() if part.ignore_value and part.value:
                yield errors.VALUE_PROVIDED
            case PutRequest() if part.ignore_lease and part.lease:
                yield errors.LEASE_PROVIDED
            case RangeRequest() if not _has_known_order(part):
                yield errors.INVALID_SORT_OPTION


def _has_known_order(request: RangeRequest) -> bool:
    is_known_target = request.sort_target in RangeRequest.SortTarget.values()
    return is_known_target and request.sort_order in RangeRequest.SortOrder.values()


def _has_too_many_ops(txn: TxnRequest, budget: int) -> bool:
    """Apply the limit of operations, of which a nested transaction gets the rest (TXN-11)."""
    used = max(len(txn.compare), len(txn.success), len(txn.failure))
    nested = [op.request_txn for op in (*txn.success, *txn.failure) if op.HasField("request_txn")]
    return used > budget or any(_has_too_many_ops(each, budget - used) for each in nested)


def _writes_twice(branch: Sequence[RequestOp]) -> bool:
    """Return whether one operation puts a key that another puts or deletes (TXN-09, TXN-10)."""
    requests = [(index, part) for index, op in enumerate(branch) for part in parts(_inner(op))]
    put_by: dict[bytes, int] = {}
    for index, part in requests:
        if isinstance(part, PutRequest) and put_by.setdefault(part.key, index) != index:
            return True
    return any(
        putter != index and contains(part.key, part.range_end, key)
        for index, part in requests
        if isinstance(part, DeleteRangeRequest)
        for key, putter in put_by.items()
    )


def _alarmed(state: State, request: Any) -> Iterator[Status]:
    """Yield the errors of the active alarms (MNT-09 to MNT-11)."""
    if state.has_alarm(CORRUPT) and not is_read(request):
        yield errors.CORRUPT
    if state.has_alarm(NOSPACE) and any(isinstance(part, PutRequest) for part in parts(request)):
        yield errors.NO_SPACE


def _impossible(state: State, request: Any) -> Iterator[Status]:
    """Yield the errors of a single request that is to be carried out."""
    if isinstance(request, PutRequest):
        if request.lease and request.lease not in state.leases:
            yield errors.LEASE_NOT_FOUND
        keeps_a_field = request.ignore_value or request.ignore_lease
        if keeps_a_field and request.key not in state.store.live:
            yield errors.KEY_NOT_FOUND
    elif isinstance(request, RangeRequest):
        yield from unreadable(state, request.revision)


def unreadable(state: State, revision: int) -> Iterator[Status]:
    """Yield the error of a read at a revision, if there is one."""
    if revision > state.store.revision:
        yield errors.FUTURE_REV
    if 0 < revision < state.store.compact_revision:
        yield errors.COMPACTED


def _compact(state: State, request: Any, response: Any) -> Any:
    refusals = [errors.CORRUPT] if state.has_alarm(CORRUPT) else []
    if request.revision <= state.store.compact_revision:
        refusals.append(errors.COMPACTED)
    refuse_with([*refusals, *unreadable(state, request.revision)])
    state.store.compact_revision = request.revision
    return empty(response)


def _range_stream(state: State, request: RangeRequest, response: Any) -> Any:
    require(request.sort_order != RangeRequest.DESCEND, errors.RANGE_STREAM_ORDER)
    return execute(state, request)


RULES: Final[dict[str, Rule]] = {
    "KV/Range": execute,
    "KV/RangeStream": _range_stream,
    "KV/Put": execute,
    "KV/DeleteRange": execute,
    "KV/Txn": execute,
    "KV/Compact": _compact,
}
