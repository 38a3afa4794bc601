"""Print the responses of ``kvstore put | get | del | watch | txn`` exactly as etcdctl does."""

from __future__ import annotations

import argparse
from collections.abc import Iterable, Iterator
from typing import Any

from google.protobuf.message import Message

from kvstore.pb import rpc_pb2


def watch_record(response: rpc_pb2.WatchResponse) -> dict[str, object]:
    """Return a watch's response for JSON, with the names that Go's client gives it."""
    return {
        "Header": response.header,
        "Events": list(response.events),
        "CompactRevision": response.compact_revision,
        "Canceled": response.canceled,
        "Created": response.created,
    }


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
        case rpc_pb2.RangeResponse() if getattr(options, "count_only", False):
            yield b"%d" % response.count
        case rpc_pb2.RangeResponse() if getattr(options, "print_value_only", False):
            yield from (shown(kv.value) for kv in response.kvs)
        case rpc_pb2.RangeResponse():
            yield from pairs(response.kvs)
        case rpc_pb2.TxnResponse():
            yield b"SUCCESS" if response.succeeded else b"FAILURE"
            for each in response.responses:
                yield b""
                yield from _lines(getattr(each, each.WhichOneof("response") or ""), options)
        case rpc_pb2.WatchResponse():
            if not (response.events or response.canceled):
                yield b"progress notify: %d" % response.header.revision
            for event in response.events:
                yield b"DELETE" if event.type else b"PUT"
                yield from pairs([event.prev_kv] if event.HasField("prev_kv") else [])
                yield from pairs([event.kv])


def _as_hex(data: bytes) -> bytes:
    return b"".join(b"\\x%02x" % byte for byte in data)
