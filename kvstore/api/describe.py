"""Describe requests in one line for the log: keys, names and options, never values or passwords.

The format is etcd's: ``key:"foo" value_size:3``, with nested messages as ``name:<... >``. The text
is built piece by piece, and only as far as it is shown: a request may have a million fields.
"""

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from kvstore.pb.fields import is_repeated

MAX_DESCRIPTION: Final = 1000

SHOWN: Final = frozenset(
    {"key", "name", "peerURLs", "range_end", "role", "service", "user", "version"}
)
"""Text fields that are shown. A text field that is neither here nor in `SIZED` is omitted, so that
no new field can leak a secret into the log, or to a monitor."""

SIZED: Final = frozenset({"value"})
"""Text fields that may be secret or long. Only their size is shown, as in etcd."""

TEXT_TYPES: Final = (FieldDescriptor.TYPE_BYTES, FieldDescriptor.TYPE_STRING)


def describe(message: Message) -> str:
    text = ""
    for piece in _fields(message):
        text += piece
        if len(text) > MAX_DESCRIPTION:
            return text[:MAX_DESCRIPTION] + "..."
    return text


def _fields(message: Message) -> Iterator[str]:
    """Yield the text of all fields, in pieces not much longer than MAX_DESCRIPTION."""
    separator = ""
    for field, value in message.ListFields():
        if field.type in TEXT_TYPES and field.name not in SHOWN | SIZED:
            continue
        for item in value if is_repeated(field) else (value,):
            if field.message_type is not None:
                yield f"{separator}{field.name}:<"
                yield from _fields(item)
                yield " >"
            else:
                yield separator + _scalar(field, item)
            separator = " "


def _scalar(field: FieldDescriptor, value: Any) -> str:
    if field.name in SIZED:
        return f"{field.name}_size:{len(value)}"
    if field.type in TEXT_TYPES:
        start = value[: MAX_DESCRIPTION + 1]
        if isinstance(start, bytes):
            start = start.decode("utf-8", "backslashreplace")
        return f'{field.name}:"{start}"'
    if field.enum_type is not None:
        enum_value = field.enum_type.values_by_number.get(value)
        return f"{field.name}:{value if enum_value is None else enum_value.name}"
    if isinstance(value, bool):
        return f"{field.name}:{str(value).lower()}"
    return f"{field.name}:{value}"
