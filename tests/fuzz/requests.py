"""Fuzz targets for requests: the fast paths, compared with protobuf's parser, and JSON."""

from collections.abc import Sequence
from typing import Any, Final

from google.protobuf.message import DecodeError, Message

from kvstore.api.errors import EtcdError
from kvstore.pb import rpc_pb2
from kvstore.pb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from kvstore.server.apply.admission import admit_simple, admit_txn
from kvstore.server.apply.parse import LONG_TXN_BYTES, parse_txn
from kvstore.server.apply.simple import parse_simple
from kvstore.server.gateway.json_in import BadJson, decode
from kvstore.server.gateway.json_out import encode
from kvstore.server.gateway.json_stream import Splitter, TooLong
from kvstore.server.mvcc.index import KeyIndex
from kvstore.server.mvcc.keyvalue import (
    encode_key_value,
    length_delimited,
    long_put,
    mod_revision_field,
    plain_key_value,
    plain_put,
)
from tests.fuzz.attempt import Target

_JSON: Final[Sequence[type[Message]]] = (
    TxnRequest,
    rpc_pb2.WatchRequest,
    rpc_pb2.LeaseGrantRequest,
    rpc_pb2.AuthRoleGrantPermissionRequest,
    rpc_pb2.AuthUserAddRequest,
    rpc_pb2.MemberAddRequest,
)
"""Together, these messages have fields of every type."""
_UNKNOWN_FIELD: Final = length_delimited(b"\x7a", bytes(LONG_TXN_BYTES))
_NUMBERS: Final = ("version", "create_revision", "mod_revision")
_MAX_OPS: Final = 3


def _plain_put(data: bytes) -> None:
    """Check that the fast path reads a put as protobuf does."""
    at = plain_put(data) or long_put(data)
    if at:
        _compare_put(data, 0, at, len(data), PutRequest.FromString(data))


def _compare_put(data: bytes, start: int, at: int, end: int, parsed: PutRequest) -> None:
    assert parsed == PutRequest(key=parsed.key, value=parsed.value), f"it says more: {parsed}"
    stored = plain_key_value(data, start, at, end, 5, 300, 70_000)
    expected = encode_key_value(
        parsed.key, 5, mod_revision_field(300), 70_000, parsed.value, parsed.lease
    )
    assert stored == expected, f"stored as {stored!r}, not {expected!r}"


def _simple_txn(data: bytes) -> None:
    """Check that the fast path reads and admits a transaction as the general path does."""
    simple = parse_simple(data)
    if simple is None:
        return
    compares, puts, gets, otherwise, deleted = simple
    expected = TxnRequest()
    for key, target, result, number in compares:
        fields: dict[str, Any] = {"target": target, "result": result, _NUMBERS[target]: number}
        expected.compare.add(key=key, **fields)
    for key, value, lease in puts:
        expected.success.add(request_put=PutRequest(key=key, value=value, lease=lease))
    if deleted:
        expected.success.add().request_delete_range.key = deleted
    for branch, reads in (expected.success, gets), (expected.failure, otherwise):
        for key, revision, local in reads:
            branch.add(request_range=RangeRequest(key=key, revision=revision, serializable=local))
    parsed = TxnRequest.FromString(data)
    assert parsed == expected, f"it says {parsed}, not {expected}"
    try:
        admitted = admit_txn(parsed, KeyIndex(), _MAX_OPS, 0)
    except EtcdError:
        admitted = None
    assert admit_simple(simple, _MAX_OPS) == admitted


def _guarded_put(key: bytes, value: bytes, revision: int, *, get: bool) -> bytes:
    compare = Compare(key=key, target=Compare.MOD, mod_revision=revision)
    put = RequestOp(request_put=PutRequest(key=key, value=value))
    range_ = RequestOp(request_range=RangeRequest(key=key))
    request = TxnRequest(compare=[compare], success=[put], failure=[range_] if get else [])
    return bytes(request.SerializeToString())


def _txn_seeds() -> list[bytes]:
    inner = TxnRequest.FromString(_guarded_put(b"a", b"b", 3, get=True))
    nested = TxnRequest(success=[RequestOp(request_txn=inner)] * 2)
    puts = [PutRequest(key=b"a" * 130, lease=1 << 60), PutRequest(key=b"b", value=b"c")]
    get = RangeRequest(key=b"a", revision=300, serializable=True)
    guarded_delete = TxnRequest(compare=inner.compare, failure=inner.failure)
    guarded_delete.success.add().request_delete_range.key = b"a"
    return [
        guarded_delete.SerializeToString(),
        TxnRequest(success=[RequestOp(request_put=put) for put in puts]).SerializeToString(),
        TxnRequest(success=[RequestOp(request_range=get)] * 2).SerializeToString(),
        _guarded_put(b"a", b"b", 0, get=False),
        _guarded_put(b"/registry/a", b"v" * 200, 1 << 40, get=True),
        nested.SerializeToString(),
    ]


def _put_seeds() -> list[bytes]:
    requests = (
        PutRequest(key=b"a", value=b"b"),
        PutRequest(key=b"a" * 100, value=b"b" * 300),
        PutRequest(key=b"a", value=b"b", lease=7, prev_kv=True),
    )
    return [request.SerializeToString() for request in requests]


def _parse(data: bytes) -> None:
    """Parse a transaction, padded so that the parser counts its operations first."""
    parse_txn(_UNKNOWN_FIELD + data)


def _json(data: bytes) -> None:
    """Decode JSON as each message type, and check that the result survives a round trip."""
    for message in _JSON:
        try:
            decoded = decode(message, data)
        except BadJson:
            continue
        round_trip = decode(message, encode(decoded).encode())
        assert round_trip == decoded, f"{decoded} becomes {round_trip}"


def _json_seeds() -> list[bytes]:
    messages = [TxnRequest.FromString(data) for data in _txn_seeds()]
    return [
        *(encode(message).encode() for message in messages),
        b'{"create_request":{"key":"YQ==","startRevision":"1e3","filters":["NOPUT",1]}}',
        b'{"name":"r","perm":{"permType":"READWRITE","key":"_-8","range_end":null}}',
        b' {"TTL":1.0,"ID":-7} {"peerURLs":["http://a:1"],"isLearner":true}',
        b'{"name":"\\u00e9","password":"x","options":{"no_password":false}}',
    ]


def _json_stream(data: bytes) -> None:
    """Check that a JSON stream splits the same whole and byte by byte."""
    whole = _split_json([data])
    split = _split_json([data[at : at + 1] for at in range(len(data))])
    assert whole == split, f"as a whole {whole}, in pieces {split}"


def _split_json(parts: Sequence[bytes]) -> tuple[list[bytes], str]:
    splitter = Splitter(500)
    texts = list[bytes]()
    try:
        for part in parts:
            splitter.feed(part)
            while (text := splitter.next()) is not None:
                texts.append(text)
        splitter.finish()
    except (BadJson, TooLong) as error:
        return texts, repr(error)
    return texts, ""


def _json_stream_seeds() -> list[bytes]:
    return [b'{"a":"\\"}"} {"b":[{}]}\n{}', b"{} []", b'{"a":"' + b"x" * 500 + b'"}']


TARGETS: Final = (
    Target("plain-put", _plain_put, _put_seeds),
    Target("simple-txn", _simple_txn, _txn_seeds),
    Target("txn", _parse, _txn_seeds, (DecodeError, EtcdError)),
    Target("json", _json, _json_seeds),
    Target("json-stream", _json_stream, _json_stream_seeds),
)
