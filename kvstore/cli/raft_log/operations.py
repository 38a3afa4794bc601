"""Describes a log entry in one line.

Only the fields that are named here are shown, so no password, hash or token can appear.
"""

import struct
from enum import IntEnum, auto

from google.protobuf.message import DecodeError

from kvstore.api.errors import EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.apply.users import OPERATIONS
from kvstore.server.lease.encoding import decode_expiry
from kvstore.server.membership import changes
from kvstore.server.node.as_user import decode_as
from kvstore.server.node.request import HEADER_SIZE, Kind
from kvstore.text.printable import as_text, printable
from raft import CONF_CHANGE, Entry, decode_conf_change


class Detail(IntEnum):
    """How much of a request is shown. Each level includes the ones before."""

    KIND = auto()
    KEYS = auto()
    VALUES = auto()


def describe(entry: Entry, detail: Detail) -> str:
    _, entry_kind, data = entry
    try:
        if entry_kind == CONF_CHANGE:
            data = decode_conf_change(data).context
        if not data:
            return "no-op"
        if data[0] == Kind.AS_USER:
            data = decode_as(data)[1]
        kind = Kind(data[0])
        name = kind.name.lower().replace("_", "-")
        operands = _operands(kind, data[HEADER_SIZE:], detail) if detail > Detail.KIND else ""
    except DecodeError, EtcdError, LookupError, TypeError, ValueError, struct.error:
        return "unknown"  # a newer release has written it, or its members refuse it too
    return f"{'del' if kind is Kind.DELETE_RANGE else name} {operands}".rstrip()


def _operands(kind: Kind, body: bytes, detail: Detail) -> str:
    match kind:
        case Kind.PUT:
            return _put(rpc_pb2.PutRequest.FromString(body), detail)
        case Kind.DELETE_RANGE:
            return _keys(rpc_pb2.DeleteRangeRequest.FromString(body))
        case Kind.TXN:
            return _txn(rpc_pb2.TxnRequest.FromString(body), detail)
        case Kind.COMPACT:
            return str(rpc_pb2.CompactionRequest.FromString(body).revision)
        case Kind.LEASE_GRANT | Kind.MIGRATED_LEASE_GRANT:
            return f"{rpc_pb2.LeaseGrantRequest.FromString(body).ID:016x}"
        case Kind.LEASE_REVOKE:
            return f"{rpc_pb2.LeaseRevokeRequest.FromString(body).ID:016x}"
        case Kind.LEASE_EXPIRE:
            return f"{decode_expiry(body)[0]:016x}"
        case Kind.ALARM:
            request = rpc_pb2.AlarmRequest.FromString(body)
            action = rpc_pb2.AlarmRequest.AlarmAction.Name(request.action)
            return f"{action} {rpc_pb2.AlarmType.Name(request.alarm)}"
        case Kind.AUTH:
            return OPERATIONS[body[0]]
        case Kind.PUBLISH:
            return printable(changes.decode_publish(body)[1])
        case Kind.MEMBER_ADD | Kind.MEMBER_REMOVE | Kind.MEMBER_PROMOTE | Kind.MEMBER_UPDATE:
            return f"{changes.decode_id(body):x}"
    return ""


def _word(data: bytes) -> str:
    """Return a key or value as one word, in quotes if it could be taken for syntax."""
    text = printable(as_text(data))
    is_plain = text and ".." not in text and set(text).isdisjoint(' "=,()')
    return text if is_plain else '"' + text.replace('"', r"\x22") + '"'


def _put(request: rpc_pb2.PutRequest, detail: Detail) -> str:
    shows_value = detail is Detail.VALUES and not request.ignore_value
    value = f"={_word(request.value)}" if shows_value else ""
    lease = f" lease {request.lease:016x}" if request.lease else ""
    return _word(request.key) + value + lease


def _keys(request: rpc_pb2.DeleteRangeRequest | rpc_pb2.RangeRequest | rpc_pb2.Compare) -> str:
    if not request.range_end:
        return _word(request.key)
    bounds = (request.key, request.range_end)
    return "..".join("" if bound == b"\0" else _word(bound) for bound in bounds)  # \0: no bound


def _txn(request: rpc_pb2.TxnRequest, detail: Detail) -> str:
    clauses = {
        "if": dict.fromkeys(map(_keys, request.compare)),
        "then": [_operation(each, detail) for each in request.success],
        "else": [_operation(each, detail) for each in request.failure],
    }
    return " ".join(f"{word} {', '.join(parts)}" for word, parts in clauses.items() if parts)


def _operation(operation: rpc_pb2.RequestOp, detail: Detail) -> str:
    match operation.WhichOneof("request"):
        case "request_put":
            return f"put {_put(operation.request_put, detail)}"
        case "request_delete_range":
            return f"del {_keys(operation.request_delete_range)}"
        case "request_range":
            return f"get {_keys(operation.request_range)}"
    return f"(txn {_txn(operation.request_txn, detail)})"
