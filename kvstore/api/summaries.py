"""Reduces requests and responses to the bounded fields of `operations`.

Only the messages that are listed here are read, so a password or a token is never recorded.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from kvstore.api.operations import Action, Compare, Operation, Pair, Span, Txn
from kvstore.text.words import quoted, value_words

MAX_PAIRS: Final = 4
"""Maximum number of key-value pairs recorded per response."""
_OPERATORS: Final = ("=", ">", "<", "!=")
_TARGETS: Final = ("version", "create_revision", "mod_revision", "value", "lease")
"""Both tuples are indexed by the enum values of etcd's Compare."""


def of_request(request: Any, *, values: bool = True) -> Operation | Txn | None:
    """Return what a request compares, reads and writes, or None for other kinds of request.

    Pass ``values=False`` if its values have been removed, or they would seem to be empty.
    """
    match request.DESCRIPTOR.name:
        case "RangeRequest":
            action = Action.COUNT if request.count_only else Action.GET
            return Operation(action, request.key, request.range_end, revision=request.revision)
        case "PutRequest":
            has_value = values and not request.ignore_value
            value = value_words(request.key, request.value) if has_value else ""
            return Operation(Action.PUT, request.key, b"", value, request.lease)
        case "DeleteRangeRequest":
            return Operation(Action.DELETE, request.key, request.range_end)
        case "TxnRequest":
            compares = tuple(_compare(each, values) for each in request.compare)
            return Txn(compares, _branch(request.success, values), _branch(request.failure, values))
        case "LockRequest" | "CampaignRequest":
            return Operation(Action.ACQUIRE, request.name, lease=request.lease)
        case "UnlockRequest":
            return Operation(Action.DELETE, request.key)
        case "ProclaimRequest":
            leader = request.leader
            value = quoted(request.value) if values else ""
            return Operation(Action.PUT, leader.key, b"", value, leader.lease)
        case "ResignRequest":
            return Operation(Action.DELETE, request.leader.key)
        case "CompactionRequest":
            return Operation(Action.COMPACT, b"", revision=request.revision)
    return None


def complete(summary: Operation | Txn, response: Any) -> bool:
    """Copy a response's results into `summary`. Return whether the call created a revision."""
    kind = response.DESCRIPTOR.name
    if isinstance(summary, Txn):
        summary.succeeded = response.succeeded
        ran = summary.then if response.succeeded else summary.otherwise
        changes = [complete(*each) for each in zip(ran, _inner(response.responses), strict=False)]
        return any(changes)
    if kind == "RangeResponse":
        summary.count = response.count
        summary.partial = response.count > len(response.kvs)
        summary.pairs = pairs(response.kvs)
    elif kind == "DeleteRangeResponse":
        summary.count = response.deleted
        return bool(response.deleted)
    return summary.action in (Action.PUT, Action.DELETE)


def pairs(kvs: Sequence[Any]) -> tuple[Pair, ...]:
    first = kvs[:MAX_PAIRS]
    return tuple(Pair(kv.key, value_words(kv.key, kv.value), kv.mod_revision) for kv in first)


def _inner(operations: Iterable[Any]) -> list[Any]:
    """Return the requests or the responses in a Txn's list."""
    return [inner for operation in operations for _, inner in operation.ListFields()]


def _branch(operations: Iterable[Any], values: bool) -> tuple[Operation | Txn, ...]:
    return tuple(filter(None, (of_request(each, values=values) for each in _inner(operations))))


def _compare(compare: Any, values: bool) -> Compare:
    field = _TARGETS[compare.target if 0 <= compare.target < len(_TARGETS) else 0]
    operator = _OPERATORS[compare.result] if 0 <= compare.result < len(_OPERATORS) else "?"
    value = getattr(compare, field)
    if field == "value":
        value = value_words(compare.key, value) if values else "…"
    text = f"{value:x}" if field == "lease" else str(value)
    target = field.removesuffix("_revision")
    return Compare(Span(compare.key, compare.range_end), target, operator, text)
