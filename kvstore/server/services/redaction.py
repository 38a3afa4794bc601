"""Removes values, passwords and tokens from serialized messages.

A message is parsed as a type that lacks those fields, and serialized again. So protobuf's C code
does all the work, and a new text field is removed unless `api.describe` lists it as harmless.
Parsing is slow compared with a whole get, so the most frequent messages avoid it.
"""

import re
from collections.abc import Callable
from functools import cache, partial
from typing import Final

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from kvstore.api.describe import SHOWN, TEXT_TYPES
from kvstore.api.rpcs import find_rpc
from kvstore.server.mvcc.keyvalue import plain_put

type Redact = Callable[[bytes], bytes]

_POOL: Final = DescriptorPool()
_OUTLINE: Final = re.compile(rb"\x0a.(?:[\x08\x10\x18\x20][\x80-\xff]*+.)*+", re.DOTALL)
"""The tag and the length of a header, and then varints with the field numbers 1 to 4."""


@cache
def redactors(path: str) -> tuple[Redact, Redact]:
    """Return the functions that redact the request and the response of an RPC."""
    rpc = find_rpc(path[1:])
    return _redactor(rpc.request), _redactor(rpc.response)


def outline(response: bytes) -> bytes:
    """Return a response's header and the numbers that follow it, such as ``deleted``."""
    found = _OUTLINE.match(response)
    return found[0] if found else b""


def header_and_count(response: bytes) -> bytes:
    """Reduce a RangeResponse of this member. Unless it is only a header, it ends with its count."""
    header_end = response[1] + 2
    count_at = len(response) - 2
    while response[count_at] >= 0x80:
        count_at -= 1
    return response[:header_end] + response[count_at:] if count_at >= header_end else response


def _redactor(kind: type[Message]) -> Redact:
    match kind.DESCRIPTOR.name:
        case "RangeRequest" | "LeaseKeepAliveRequest" | "LeaseKeepAliveResponse":
            return bytes  # they have nothing to remove
        case "RangeResponse":
            return header_and_count
        case "PutResponse":
            return outline
    _add(kind.DESCRIPTOR.file)
    reduced = _POOL.FindMessageTypeByName(kind.DESCRIPTOR.full_name)
    is_put = kind.DESCRIPTOR.name == "PutRequest"
    return partial(_redact_put if is_put else _parse_as, GetMessageClass(reduced))


def _redact_put(kind: type[Message], data: bytes) -> bytes:
    return data[:key_end] if (key_end := plain_put(data)) else _parse_as(kind, data)


def _parse_as(kind: type[Message], data: bytes) -> bytes:
    """Return a message without the fields that `kind` lacks. A malformed one becomes empty."""
    try:
        message = kind.FromString(data)
    except DecodeError:
        return b""
    message.DiscardUnknownFields()
    return message.SerializeToString()


@cache
def _add(file: FileDescriptor) -> None:
    for dependency in file.dependencies:
        _add(dependency)
    copy = FileDescriptorProto.FromString(file.serialized_pb)
    for message in copy.message_type:
        for field in [each for each in message.field if not _is_kept(each)]:
            message.field.remove(field)
    _POOL.Add(copy)


def _is_kept(field: FieldDescriptorProto) -> bool:
    if field.type in TEXT_TYPES:
        return field.name in SHOWN
    return field.type_name != ".mvccpb.KeyValue"  # a response may have a million of them
