"""The answers that a correct server gives, computed once more from the reference history.

A single request is a transaction of one operation, so one model covers all of KV: compares see the
state before the whole transaction, reads see its own writes, and all its events share a revision.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator
from typing import Any

from jepsen.sim.checks import Checks
from kvstore.pb import rpc_pb2
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.testing.world.loop import Violation

Compare = rpc_pb2.Compare
_FIELDS = ("key", "version", "create_revision", "mod_revision", "value")
"""By RangeRequest.sort_target."""
_RESULTS: dict[int, Callable[[Any, Any], bool]] = {
    Compare.EQUAL: operator.eq,
    Compare.NOT_EQUAL: operator.ne,
    Compare.GREATER: operator.gt,
    Compare.LESS: operator.lt,
}


class Reference:
    """Carries out requests on the state at a revision, `before`.

    Attributes:
        events: (0 for a put or 1 for a deletion, key) of what was written, in order.
        written: what each written key is now; None: deleted.
    """

    def __init__(self, checks: Checks, before: int) -> None:
        self.events: list[tuple[int, bytes]] = []
        self.written: dict[bytes, KeyValue | None] = {}
        self._checks = checks
        self._before = before

    def expect_written(self) -> None:
        """Raise Violation unless the history has all of it, and nothing else, in one revision."""
        revision = self._before + 1
        [(_, events)] = self._checks.events_between(revision, revision + 1)
        happened = [event[:2] for event in events]
        written = {key: self._checks.value_at(key, revision) for key in self.written}
        if happened != self.events or written != self.written:
            raise Violation(
                f"the write acknowledged at {revision} is not there whole: {happened} {written}"
                f" and not {self.events} {self.written}"
            )

    def answer(self, request: Any) -> Any:
        """Return the response, its headers left out."""
        return _ANSWERS[type(request)](self, request)

    def _txn(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        succeeded = all(map(self._holds, request.compare))
        responses = []
        for op in request.success if succeeded else request.failure:
            kind = op.WhichOneof("request")
            assert kind is not None
            answer = {kind.replace("request", "response"): self.answer(getattr(op, kind))}
            responses.append(rpc_pb2.ResponseOp(**answer))
        return rpc_pb2.TxnResponse(succeeded=succeeded, responses=responses)

    def _holds(self, compare: Compare) -> bool:
        """Over an interval, every key must pass (TXN-06)."""
        found = self._find(compare.key, compare.range_end, self._before)
        return all(self._passes(compare, seen) for seen in found or [KeyValue()])

    def _passes(self, compare: Compare, seen: KeyValue) -> bool:
        target = Compare.CompareTarget.Name(compare.target).lower()
        field = f"{target}_revision" if target in ("create", "mod") else target
        if target == "value" and not seen.version:
            return False  # a missing key has no value to compare
        return _RESULTS[compare.result](getattr(seen, field), getattr(compare, field))

    def _find(self, start: bytes, end: bytes, revision: int = 0) -> list[KeyValue]:
        """The live keys of a range, ascending; `revision` 0: with the own writes."""
        end = end or start + b"\0"
        found = self._checks.range_at(start, end, revision or self._before)
        if revision or not self.written:
            return found
        live: dict[bytes, KeyValue | None] = {kv.key: kv for kv in found}
        live |= {key: kv for key, kv in self.written.items() if start <= key < end}
        return [kv for _, kv in sorted(live.items()) if kv is not None]

    def _range(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        found = self._find(request.key, request.range_end, request.revision)
        count = len(found)
        if request.sort_order:
            field = _FIELDS[request.sort_target]
            descending = request.sort_order == rpc_pb2.RangeRequest.DESCEND
            found.sort(key=lambda kv: getattr(kv, field), reverse=descending)
        kept = [] if request.count_only else found[: request.limit or None]
        if request.keys_only:
            kept = [_without_value(kv) for kv in kept]
        more = not request.count_only and len(kept) < count
        return rpc_pb2.RangeResponse(kvs=kept, more=more, count=count)

    def _put(self, request: rpc_pb2.PutRequest) -> rpc_pb2.PutResponse:
        old = next(iter(self._find(request.key, b"")), None)
        revision = self._before + 1
        self.events.append((0, request.key))
        self.written[request.key] = KeyValue(
            key=request.key,
            value=request.value,
            lease=request.lease,
            mod_revision=revision,
            create_revision=old.create_revision if old is not None else revision,
            version=old.version + 1 if old is not None else 1,
        )
        return rpc_pb2.PutResponse(prev_kv=old if request.prev_kv else None)

    def _delete(self, request: rpc_pb2.DeleteRangeRequest) -> rpc_pb2.DeleteRangeResponse:
        found = self._find(request.key, request.range_end)
        for kv in found:
            self.events.append((1, kv.key))
            self.written[kv.key] = None
        shown = found if request.prev_kv else []
        return rpc_pb2.DeleteRangeResponse(deleted=len(found), prev_kvs=shown)


_ANSWERS: dict[type, Any] = {
    rpc_pb2.RangeRequest: Reference._range,
    rpc_pb2.PutRequest: Reference._put,
    rpc_pb2.DeleteRangeRequest: Reference._delete,
    rpc_pb2.TxnRequest: Reference._txn,
}


def puts(request: Any) -> Iterator[rpc_pb2.PutRequest]:
    """All puts of a request, those of both branches of a transaction."""
    if isinstance(request, rpc_pb2.PutRequest):
        yield request
    elif isinstance(request, rpc_pb2.TxnRequest):
        for op in (*request.success, *request.failure):
            yield from puts(getattr(op, op.WhichOneof("request") or ""))


def changes(response: Any) -> bool:
    """Whether a response is that of a write: the revision in its header is its own."""
    if isinstance(response, rpc_pb2.TxnResponse):
        return any(map(changes, _parts(response)))
    if isinstance(response, rpc_pb2.DeleteRangeResponse):
        return response.deleted > 0
    return isinstance(response, rpc_pb2.PutResponse)


def strip(response: Any) -> None:
    """Leave out the headers: their revisions are judged apart from the rest (GEN-04)."""
    response.ClearField("header")
    if isinstance(response, rpc_pb2.TxnResponse):
        for part in _parts(response):
            strip(part)


def _parts(response: rpc_pb2.TxnResponse) -> Iterator[Any]:
    return (getattr(op, op.WhichOneof("response") or "") for op in response.responses)


def _without_value(kv: KeyValue) -> KeyValue:
    copy = KeyValue()
    copy.CopyFrom(kv)
    copy.ClearField("value")
    return copy
