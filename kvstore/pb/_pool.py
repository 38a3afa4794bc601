"""The descriptor pool and the classes of this package's generated messages.

Nothing goes into protobuf's default pool or symbol database: other etcd clients register the same
names there (see ``proto/generate.py``).
"""

from typing import Any

from google.protobuf.descriptor import Descriptor, FileDescriptor
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message import Message
from google.protobuf.reflection import GeneratedProtocolMessageType

POOL = DescriptorPool()


def define(file: FileDescriptor, module_name: str, module: dict[str, Any]) -> None:
    """Add the enums, services and messages of a file to the globals of its module."""
    for name, enum in file.enum_types_by_name.items():
        module[f"_{name.upper()}"] = enum
        module[name] = EnumTypeWrapper(enum)
        module.update((value.name, value.number) for value in enum.values)
    for name, service in file.services_by_name.items():
        module[f"_{name.upper()}"] = service
    for name, message in file.message_types_by_name.items():
        module[name] = _class_of(message, module_name, name)


def _class_of(message: Descriptor, module_name: str, path: str) -> type[Message]:
    attributes = {
        name: _class_of(nested, module_name, f"{path}.{name}")
        for name, nested in message.nested_types_by_name.items()
    }
    attributes.update(DESCRIPTOR=message, __module__=module_name, __qualname__=path)
    made = GeneratedProtocolMessageType(message.name, (Message,), attributes)
    if message.containing_type is not None:
        made.__reduce__ = _by_class  # protobuf would look for the name in its default pool
    return made


def _by_class(message: Message) -> tuple[type[Message], tuple[()], Any]:
    return type(message), (), message.__getstate__()
