"""Removes values, passwords and tokens from serialized messages.

A message is parsed as a type that lacks those fields, and serialized again. So protobuf's C code
does all the work, and a new text field is removed unless `api.describe` lists it as harmless.
"""

from functools import cache
from typing import Final

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from kvstore.api.describe import SHOWN, TEXT_TYPES
from kvstore.api.rpcs import find_rpc

_POOL: Final = DescriptorPool()


@cache
def redacted_types(path: str) -> tuple[type[Message], type[Message]]:
    """Return the types with which to `redact` the request and the response of an RPC."""
    rpc = find_rpc(path[1:])
    return _redacted_type(rpc.request), _redacted_type(rpc.response)


def redact(kind: type[Message], data: bytes) -> bytes:
    """Return a message without the fields that `kind` lacks. A malformed one becomes empty."""
    try:
        message = kind.FromString(data)
    except DecodeError:
        return b""
    message.DiscardUnknownFields()
    return message.SerializeToString()


def _redacted_type(kind: type[Message]) -> type[Message]:
    _add(kind.DESCRIPTOR.file)
    return GetMessageClass(_POOL.FindMessageTypeByName(kind.DESCRIPTOR.full_name))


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
