"""A model of the KV service: the responses that a correct server gives.

A single request is a transaction of one operation, so one model covers all of KV: compares see the
state before the whole transaction, reads see its own writes, and all its events share a revision.
"""

import operator
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from kvstore.pb import rpc_pb2
from kvstore.pb.kv_pb2 import KeyValue

Compare = rpc_pb2.Compare
_FIELDS = ("key", "version", "create_revision", "mod_revision", "value")
"""The KeyValue field for each value of RangeRequest.sort_target."""
_RESULTS: dict[int, Callable[[Any, Any], bool]] = {
    Compare.EQUAL: operator.eq,
    Compare.NOT_EQUAL: operator.ne,
    Compare.GREATER: operator.gt,
    Compare.LESS: operator.lt,
}


def contains(start: bytes, end: bytes, key: bytes) -> bool:
    """Return whether a request's `key` and `range_end` include a key (RNG-02 to RNG-04)."""
    if not end:
        return key == start
    return start <= key and (end == b"\0" or key < end)


class Revisions(Protocol):
    """A source of the store's keys at any revision."""

    def range_at(self, start: bytes, end: bytes, revision: int) -> list[KeyValue]:
        """Return the live keys of [start, end) at a revision, ascending."""


class Model:
    """Carries out requests on the state at a revision, `before`, and writes at `revision`.

    Attributes:
        events: (0 for a put or 1 for a deletion, key) of what was written, in order.
        written: what each written key is now; None: deleted.
    """

    def __init__(self, revisions: Revisions, before: int, revision: int) -> None:
        self.events: list[tuple[int, bytes]] = []
        self.written: dict[bytes, KeyValue | None] = {}
        self._revisions = revisions
        self._revision = revision
        self._before = before

    def execute(self, request: Any) -> Any:
        """Execute a request, and return the expected response without headers."""
        return _HANDLERS[type(request)](self, request)

    def chosen_requests(self, request: Any) -> Iterator[Any]:
        """Yield the single requests in the branches that the compares choose."""
        if not isinstance(request, rpc_pb2.TxnRequest):
            yield request
            return
        for op in request.success if all(map(self._holds, request.compare)) else request.failure:
            yield from self.chosen_requests(getattr(op, op.WhichOneof("request") or ""))

    def _txn(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        succeeded = all(map(self._holds, request.compare))
        responses = []
        for op in request.success if succeeded else request.failure:
            kind = op.WhichOneof("request")
            assert kind is not None
            response = {kind.replace("request", "response"): self.execute(getattr(op, kind))}
            responses.append(rpc_pb2.ResponseOp(**response))
        return rpc_pb2.TxnResponse(succeeded=succeeded, responses=responses)

    def _holds(self, compare: Compare) -> bool:
        """Evaluate a compare. For a range, every key must pass (TXN-06)."""
        kvs = self._find(compare.key, compare.range_end, self._before)
        return all(self._passes(compare, kv) for kv in kvs or [KeyValue()])

    def _passes(self, compare: Compare, kv: KeyValue) -> bool:
        target = Compare.CompareTarget.Name(compare.target).lower()
        field = f"{target}_revision" if target in ("create", "mod") else target
        if target == "value" and not kv.version:
            return False  # a missing key has no value to compare
        return _RESULTS[compare.result](getattr(kv, field), getattr(compare, field))

    def _find(self, start: bytes, end: bytes, revision: int = 0) -> list[KeyValue]:
        """Return a range's live keys, ascending. Revision 0 includes this request's writes."""
        end = end or start + b"\0"
        revision = max(revision, 0)
        kvs = self._revisions.range_at(start, end, revision or self._before)
        if revision or not self.written:
            return kvs
        live: dict[bytes, KeyValue | None] = {kv.key: kv for kv in kvs}
        live |= {key: kv for key, kv in self.written.items() if contains(start, end, key)}
        return [kv for _, kv in sorted(live.items()) if kv is not None]

    def _range(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        kvs = self._find(request.key, request.range_end, request.revision)
        count = len(kvs)
        kvs = [kv for kv in kvs if _within_bounds(request, kv)]
        if request.sort_order or request.sort_target:
            field = _FIELDS[request.sort_target]
            descending = request.sort_order == rpc_pb2.RangeRequest.DESCEND
            kvs.sort(key=lambda kv: getattr(kv, field), reverse=descending)
        page = [] if request.count_only else kvs[: max(request.limit, 0) or None]
        if request.keys_only:
            page = [_without_value(kv) for kv in page]
        more = not request.count_only and len(page) < len(kvs)
        return rpc_pb2.RangeResponse(kvs=page, more=more, count=count)

    def _put(self, request: rpc_pb2.PutRequest) -> rpc_pb2.PutResponse:
        old = next(iter(self._find(request.key, b"")), None)
        revision = self._revision
        base = old or KeyValue()
        self.events.append((0, request.key))
        self.written[request.key] = KeyValue(
            key=request.key,
            value=base.value if request.ignore_value else request.value,
            lease=base.lease if request.ignore_lease else request.lease,
            mod_revision=revision,
            create_revision=base.create_revision or revision,
            version=base.version + 1,
        )
        return rpc_pb2.PutResponse(prev_kv=old if request.prev_kv else None)

    def _delete(self, request: rpc_pb2.DeleteRangeRequest) -> rpc_pb2.DeleteRangeResponse:
        kvs = self._find(request.key, request.range_end)
        for kv in kvs:
            self.events.append((1, kv.key))
            self.written[kv.key] = None
        prev_kvs = kvs if request.prev_kv else []
        return rpc_pb2.DeleteRangeResponse(deleted=len(kvs), prev_kvs=prev_kvs)


_HANDLERS: dict[type, Any] = {
    rpc_pb2.RangeRequest: Model._range,
    rpc_pb2.PutRequest: Model._put,
    rpc_pb2.DeleteRangeRequest: Model._delete,
    rpc_pb2.TxnRequest: Model._txn,
}


def _within_bounds(request: rpc_pb2.RangeRequest, kv: KeyValue) -> bool:
    """Return whether a key passes the inclusive revision filters; 0 disables one (RNG-16)."""
    bounds = (
        (request.min_mod_revision, kv.mod_revision, request.max_mod_revision),
        (request.min_create_revision, kv.create_revision, request.max_create_revision),
    )
    return all(low <= revision <= (high or revision) for low, revision, high in bounds)


def _without_value(kv: KeyValue) -> KeyValue:
    copy = KeyValue()
    copy.CopyFrom(kv)
    copy.ClearField("value")
    return copy
