"""Print the responses of ``kvstore put | get | del | watch`` exactly as etcdctl does."""

from __future__ import annotations

import argparse
import base64
import json
from collections.abc import Iterable, Iterator
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from kvstore.pb import rpc_pb2
from kvstore.pb.fields import is_repeated


def as_json(response: Message) -> bytes:
    """Return a response as one line of JSON, with Go's names and base64 for keys and values."""
    record = _record(response)
    if isinstance(response, rpc_pb2.WatchResponse):
        record = {
            "Header": record["header"],
            "Events": record.get("events", []),
            "CompactRevision": response.compact_revision,
            "Canceled": response.canceled,
            "Created": response.created,
        }
    return json.dumps(record, separators=(",", ":")).encode() + b"\n"


def _record(message: Message) -> dict[str, Any]:
    return {field.name: _value(field, value) for field, value in message.ListFields()}


def _value(field: FieldDescriptor, value: Any) -> Any:
    if is_repeated(field):
        return [_record(item) for item in value]
    if isinstance(value, Message):
        return _record(value)
    return base64.b64encode(value).decode() if isinstance(value, bytes) else value


def as_text(response: Message, options: argparse.Namespace) -> bytes:
    """Return a response as lines of keys and values."""
    return b"".join(line + b"\n" for line in _lines(response, options))


def _lines(response: Message, options: argparse.Namespace) -> Iterator[bytes]:
    shown = _as_hex if options.hex else bytes

    def pairs(kvs: Iterable[Any]) -> Iterator[bytes]:
        for kv in kvs:
            yield shown(kv.key)
            yield shown(kv.value)

    match response:
        case rpc_pb2.PutResponse():
            yield b"OK"
            if response.HasField("prev_kv"):
                yield from pairs([response.prev_kv])
        case rpc_pb2.DeleteRangeResponse():
            yield b"%d" % response.deleted
            yield from pairs(response.prev_kvs)
        case rpc_pb2.RangeResponse() if options.count_only:
            yield b"%d" % response.count
        case rpc_pb2.RangeResponse() if options.print_value_only:
            yield from (shown(kv.value) for kv in response.kvs)
        case rpc_pb2.RangeResponse():
            yield from pairs(response.kvs)
        case rpc_pb2.WatchResponse():
            if not (response.events or response.canceled):
                yield b"progress notify: %d" % response.header.revision
            for event in response.events:
                yield b"DELETE" if event.type else b"PUT"
                yield from pairs([event.prev_kv] if event.HasField("prev_kv") else [])
                yield from pairs([event.kv])


def _as_hex(data: bytes) -> bytes:
    return b"".join(b"\\x%02x" % byte for byte in data)
