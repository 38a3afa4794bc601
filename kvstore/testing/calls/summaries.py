"""Says in a line what a request asked for and what its response held.

Only the messages that are listed here are read, so a password or a token never gets into a line.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from kvstore.client import prefix_end
from kvstore.pb import rpc_pb2
from kvstore.testing.report.words import count, quoted, value_words

MAX_ITEMS: Final = 4
"""Compares, operations or keys that are spelled out in one list."""
_OPERATORS: Final = {"EQUAL": "=", "GREATER": ">", "LESS": "<", "NOT_EQUAL": "!="}


def asked(request: Any) -> str:
    """Return what a request compares, reads and writes, or "" for other kinds of request."""
    match request.DESCRIPTOR.name:
        case "RangeRequest":
            return _keys(request) + (f" at revision {request.revision}" if request.revision else "")
        case "PutRequest":
            return _pair(request) + _with_lease(request.lease)
        case "DeleteRangeRequest":
            return _keys(request)
        case "TxnRequest":
            parts = {
                "if": _listed(map(_compare, request.compare), len(request.compare), " and "),
                "then": _listed(map(_operation, request.success), len(request.success)),
                "else": _listed(map(_operation, request.failure), len(request.failure)),
            }
            words = " ".join(f"{word} {part}" for word, part in parts.items() if part)
            return words.removeprefix("then ")
        case "WatchRequest" if request.HasField("create_request"):
            start = request.create_request.start_revision
            return _keys(request.create_request) + (f" from revision {start}" if start else "")
        case "LeaseGrantRequest":
            return f"for {request.TTL} s"
        case "LeaseRevokeRequest" | "LeaseKeepAliveRequest" | "LeaseTimeToLiveRequest":
            return f"lease {request.ID:x}"
        case "LockRequest" | "CampaignRequest":
            return quoted(request.name) + _with_lease(request.lease)
        case "UnlockRequest":
            return quoted(request.key)
        case "ProclaimRequest":
            return f"{quoted(request.leader.key)} = {quoted(request.value)}"
        case "ResignRequest":
            return quoted(request.leader.key)
        case "CompactionRequest":
            return f"to revision {request.revision}"
    return ""


def got(response: Any) -> str:
    """Return what a response holds, or "" if it says no more than that the call succeeded."""
    match response.DESCRIPTOR.name:
        case "RangeResponse":
            pairs = (f"{_pair(pair)} (revision {pair.mod_revision})" for pair in response.kvs)
            return _listed(pairs, len(response.kvs)) or count(response.count, "key")
        case "DeleteRangeResponse":
            return f"{count(response.deleted, 'key')} deleted"
        case "TxnResponse":
            results = [got(getattr(op, op.WhichOneof("response"))) for op in _answered(response)]
            return _listed(filter(None, results), sum(map(bool, results)))
        case "LeaseGrantResponse":
            return f"lease {response.ID:x}"
        case "LeaseTimeToLiveResponse":
            return f"{response.TTL} s left" if response.TTL >= 0 else "it has ended"
        case "LockResponse":
            return quoted(response.key)
    return ""


def changed(response: Any) -> bool:
    """Return whether the call made the revision that is in its response's header."""
    match response.DESCRIPTOR.name:
        case "PutResponse" | "ProclaimResponse" | "UnlockResponse" | "ResignResponse":
            return True
        case "DeleteRangeResponse":
            return bool(response.deleted)
        case "TxnResponse":
            return any(
                changed(getattr(op, op.WhichOneof("response"))) for op in _answered(response)
            )
    return False


def _answered(response: Any) -> Iterator[Any]:
    return (op for op in response.responses if op.WhichOneof("response"))


def _pair(pair: Any) -> str:
    return f"{quoted(pair.key)} = {value_words(pair.key, pair.value)}"


def _keys(request: Any) -> str:
    key, end = request.key, request.range_end
    if not end:
        return quoted(key)
    if end == b"\0":
        return f"from {quoted(key)}"
    return f"prefix {quoted(key)}" if end == prefix_end(key) else f"{quoted(key)} to {quoted(end)}"


def _with_lease(lease: int) -> str:
    return f" with lease {lease:x}" if lease else ""


def _compare(compare: Any) -> str:
    names = {"version": 0, "create_revision": 1, "mod_revision": 2, "value": 3, "lease": 4}
    field = next((name for name, target in names.items() if target == compare.target), "version")
    value = getattr(compare, field)
    shown = f"{value:x}" if field == "lease" else value
    if field == "value":
        shown = value_words(compare.key, value)
    known = compare.result in rpc_pb2.Compare.CompareResult.values()
    operator = _OPERATORS[rpc_pb2.Compare.CompareResult.Name(compare.result)] if known else "?"
    return f"{field.removesuffix('_revision')}({_keys(compare)}) {operator} {shown}"


def _operation(operation: Any) -> str:
    match operation.WhichOneof("request"):
        case "request_range":
            return f"get {asked(operation.request_range)}"
        case "request_put":
            return f"put {asked(operation.request_put)}"
        case "request_delete_range":
            return f"delete {asked(operation.request_delete_range)}"
    return f"({asked(operation.request_txn)})"


def _listed(items: Iterable[str], total: int, separator: str = ", ") -> str:
    more = f" and {total - MAX_ITEMS:,} more" if total > MAX_ITEMS else ""
    return separator.join(islice(items, MAX_ITEMS)) + more
