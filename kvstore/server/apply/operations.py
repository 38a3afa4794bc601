"""Range, Put and DeleteRange: from a request message to the bytes of its response.

A body is the response message without its header field. The caller puts its own header in front,
which is valid because protobuf fields can be concatenated. Nothing here waits, proposes or knows
about transactions. The trade-off: joining stored bytes is fast, but leaves no message to inspect.

Every EtcdError is raised before anything changes, except APPLIED_WITHOUT_RESPONSE, which says so.
Only the member that the client called builds a response and learns its size, and its writes must
still happen as on all members.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import accumulate, islice
from typing import Final

from kvstore.api import errors
from kvstore.api.errors import EtcdError
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest
from kvstore.server.apply.ports import Lessor
from kvstore.server.mvcc.keyvalue import length_delimited, range_pieces, varint, without_value
from kvstore.server.mvcc.range import Range, ResponseBudget, interval, is_filtered, range_steps
from kvstore.server.mvcc.steps import SLICE_BYTES, SLICE_KEYS, Slice, Steps, drain, join_steps
from kvstore.server.mvcc.store import Store, WriteTxn

Response = tuple[int, bytes]
"""(header revision, body)."""

Pieces = tuple[int, list[bytes]]
"""A `Response` whose body is split into pieces of at most one slice (see `join_steps`)."""

MAX_RESPONSE_BYTES: Final = 256 << 20
"""Maximum size of the response to a write or a transaction. A hundred ranges over 20 MB of values
would need 2 GB, which can exhaust a member's memory."""

DELETE_COST: Final = 3
"""The cost of deleting one key, measured in key reads."""


def response_budget(answered: bool) -> ResponseBudget:
    """Return the size budget for a write's response: zero if no caller waits on this member."""
    return ResponseBudget(MAX_RESPONSE_BYTES if answered else 0)


def run_to_end(steps: Steps[Pieces]) -> Response:
    """Run all steps without pausing, and join the response."""
    revision, pieces = drain(steps)
    return revision, b"".join(pieces)


def range_body_steps(
    store: Store, request: RangeRequest, room: ResponseBudget | None = None
) -> Steps[Response]:
    """Answer a Range in slices (see `kvstore.server.mvcc.steps`), all from one revision (RNG-29).

    The first slice does all checks, and all the work of a short range.

    Raises:
        EtcdError: FUTURE_REV, COMPACTED; RESPONSE_TOO_LARGE if the response exceeds `room`.
    """
    revision, pieces = yield from range_response_steps(store, request, room)
    return revision, (yield from join_steps(pieces))


def range_response_steps(
    store: Store,
    request: RangeRequest,
    budget: ResponseBudget | None = None,
    now: int | None = None,
) -> Steps[Pieces]:
    """Like `range_body_steps`, but return the body in pieces. For `now`, see `range_steps`."""
    store.ranges += 1
    body = None
    if now is None or now == store.newest:
        body = _short_range_body(store, request)
    if body is None:
        result = yield from range_steps(store, request, now, budget)
        return result.revision, (yield from _encode_steps(result))
    if budget is not None and not budget.take(len(body)):
        raise EtcdError(errors.RESPONSE_TOO_LARGE)
    return store.newest, [body]


def _short_range_body(store: Store, request: RangeRequest) -> bytes | None:
    """Return the body for a single key or a short plain range; None for all others."""
    is_current = request.revision <= 0 and store.newest == store.revision and not store.half_written
    if request.range_end:
        return _current_range_body(store, request) if is_current and _is_plain(request) else None
    if request.count_only or is_filtered(request):
        return None
    key = request.key
    if is_current and not request.keys_only:
        field = store.fields.kept.get(key)
        if field is not None:
            return field + b"\x20\x01"
        record = store.index.records.get(key)
        fields = store.live_fields([key]) if record is not None and record.version else None
        return b"" if fields is None else fields[0] + b"\x20\x01"
    key_value = store.get(key, request.revision)
    if key_value is None:
        return b""
    if request.keys_only:
        key_value = without_value(key_value)
    return b"".join((b"\x12", varint(len(key_value)), key_value, b"\x20\x01"))


def _is_plain(request: RangeRequest) -> bool:
    """Whether a range reads current keys and values, without sorting or filtering."""
    return not (
        request.revision > 0
        or request.sort_order
        or request.sort_target
        or request.count_only
        or request.keys_only
        or is_filtered(request)
    )


def _current_range_body(store: Store, request: RangeRequest) -> bytes | None:
    """Answer a plain range at the current revision. Returns None if it needs several steps."""
    start, end = interval(request.key, request.range_end)
    if end is not None and end <= start:
        return b""
    limit = max(request.limit, 0)
    live = store.index.live
    if limit > SLICE_KEYS:
        return None
    keys = list(islice(live.irange(start, end, (True, False)), limit or SLICE_KEYS + 1))
    if len(keys) > SLICE_KEYS:
        return None
    count = len(keys)
    parts = store.live_fields(keys)
    if parts is None:
        return None
    if limit and count == limit:
        count += store.index.count_live(keys[-1] + b"\0", end)
        if count > limit:
            parts.append(b"\x18\x01")
    if count:
        parts.append(b"\x20" + varint(count))
    return b"".join(parts)


def _encode_steps(found: Range) -> Steps[list[bytes]]:
    """Like `encode_range`, but return pieces. Clears the KeyValues in `found` as it goes."""
    key_values = found.key_values
    first = 0
    pieces: list[bytes] = []
    while first < len(key_values):
        if pieces:
            yield
        chunk = key_values[first : first + SLICE_KEYS]
        del chunk[bisect_left(list(accumulate(map(len, chunk))), SLICE_BYTES) + 1 :]
        pieces.append(b"".join(range_pieces(chunk)))
        key_values[first : first + len(chunk)] = [b""] * len(chunk)  # free the memory gradually
        first += len(chunk)
    return [*pieces, encode_range(Range([], found.more, found.count, 0))]


def encode_range(found: Range) -> bytes:
    """Return a RangeResponse without its header."""
    parts: list[bytes] = []
    for key_value in found.key_values:
        parts += (b"\x12", varint(len(key_value)), key_value)
    if found.more:
        parts.append(b"\x18\x01")
    if found.count:
        parts += (b"\x20", varint(found.count))
    return b"".join(parts)


def apply_put(store: Store, lessor: Lessor, request: PutRequest, answered: bool = True) -> Response:
    """Write one key. Raises LEASE_NOT_FOUND (PUT-05) or KEY_NOT_FOUND (PUT-08).

    Args:
        answered: whether a caller on this member waits for the response; otherwise the body is
            empty.
    """
    check_put_state(store, lessor, request)
    txn = store.begin()
    body = put_in(txn, store, lessor, request, answered)
    return txn.commit(), body


def check_put_state(store: Store, lessor: Lessor, request: PutRequest) -> None:
    """Check a Put against leases and store. Raises LEASE_NOT_FOUND, KEY_NOT_FOUND."""
    if request.lease and not lessor.exists(request.lease):
        raise EtcdError(errors.LEASE_NOT_FOUND)
    check_previous_exists(store, request)


def check_previous_exists(store: Store, request: PutRequest) -> None:
    """Raise KEY_NOT_FOUND if a Put keeps the value or lease of a missing key."""
    if request.ignore_value or request.ignore_lease:
        record = store.index.records.get(request.key)
        if record is None or not record.version:
            raise EtcdError(errors.KEY_NOT_FOUND)


def put_in(
    txn: WriteTxn, store: Store, lessor: Lessor, request: PutRequest, answered: bool
) -> bytes:
    """Write a checked Put in an open transaction. Return the PutResponse without its header."""
    key = request.key
    value = request.value
    lease = request.lease
    body = b""
    if request.ignore_value or (answered and request.prev_kv):
        previous = store.get(key)
        if previous is not None:
            if request.prev_kv and answered:
                body = length_delimited(b"\x12", previous)
            if request.ignore_value:
                value = KeyValue.FromString(previous).value
    if request.ignore_lease:
        # Do not use the lease in the stored value: after restoring a snapshot it may not exist.
        lease = lessor.lease_of(key)
    txn.put(key, value, lease)
    if lease:
        lessor.attach(lease, key)
    else:
        lessor.detach(key)
    return body


def delete_range_steps(
    store: Store, lessor: Lessor, request: DeleteRangeRequest, answered: bool
) -> Steps[Pieces]:
    """Delete an interval in one revision. An empty one creates no revision (DEL-02).

    Nothing else may write between the steps.

    Raises:
        EtcdError: APPLIED_WITHOUT_RESPONSE, after the deletion.
    """
    txn = store.begin()
    budget = response_budget(answered)
    pieces = yield from delete_range_in(
        txn, store, lessor, request, budget, Slice(store.slice_keys)
    )
    return finish(txn, store, budget, answered), pieces


def finish(txn: WriteTxn, store: Store, budget: ResponseBudget, answered: bool) -> int:
    """Commit and return the revision.

    Raises:
        EtcdError: if the response is incomplete, APPLIED_WITHOUT_RESPONSE, or RESPONSE_TOO_LARGE
            if nothing was written.
    """
    before = store.revision
    revision = txn.commit()
    if answered and not budget.left:
        has_written = revision != before
        raise EtcdError(
            errors.APPLIED_WITHOUT_RESPONSE if has_written else errors.RESPONSE_TOO_LARGE
        )
    return revision


def delete_range_in(
    txn: WriteTxn,
    store: Store,
    lessor: Lessor,
    request: DeleteRangeRequest,
    budget: ResponseBudget,
    work: Slice,
) -> Steps[list[bytes]]:
    """Delete in an open transaction. Return the DeleteRangeResponse without its header.

    Previous values are included as far as the response's budget allows.
    """
    store.deletes += 1
    start, end = interval(request.key, request.range_end)
    pieces: list[bytes] = []
    deleted = 0
    max_keys = work.keys // DELETE_COST or 1
    while keys := list(islice(store.index.live.irange(start, end, (True, False)), max_keys)):
        if request.prev_kv:
            yield from _append_prev_kvs(store, keys, budget, work, pieces)
        _delete(txn, lessor, keys)
        deleted += len(keys)
        if work.fills(DELETE_COST * len(keys)):
            yield
        if len(keys) < max_keys:
            break
    return [b"\x10" + varint(deleted), *pieces] if deleted else []


def _append_prev_kvs(
    store: Store, keys: Sequence[bytes], budget: ResponseBudget, work: Slice, pieces: list[bytes]
) -> Steps[None]:
    parts: list[bytes] = []
    for key in keys:
        if not budget.left:
            break
        previous = store.get(key) or b""
        if budget.take(len(previous)):
            parts += (b"\x1a", varint(len(previous)), previous)
        if work.fills(1, len(previous)):
            pieces.append(b"".join(parts))
            parts.clear()
            yield
    pieces.append(b"".join(parts))


def _delete(txn: WriteTxn, lessor: Lessor, keys: Sequence[bytes]) -> None:
    txn.delete_many(keys)
    lessor.detach_many(keys)


def delete_keys_in(
    txn: WriteTxn, store: Store, lessor: Lessor, sorted_keys: Iterable[bytes]
) -> Steps[None]:
    """Delete the keys of a revoked lease in an open transaction, in the given order (LSE-12).

    Args:
        sorted_keys: ascending, so that all members assign the same sub-revisions. Missing keys are
            skipped.
    """
    records = store.index.records
    remaining_keys = iter(sorted_keys)
    max_keys = store.slice_keys // DELETE_COST or 1
    while keys := list(islice(remaining_keys, max_keys)):
        live = [key for key in keys if (record := records.get(key)) and record.version]
        if live:
            store.deletes += len(live)
            _delete(txn, lessor, live)
        if len(keys) == max_keys:
            yield
