"""A key as a line of JSON:

    {"key": "greeting", "value": "hello"}
    {"key": "logo", "value_base64": "iVBORw==", "lease": "694d7a3b1c0e"}

Bytes that are not UTF-8 are in base64, in a field ending in ``_base64``. Records from ``etcdctl get
-w json`` have base64 in ``key`` and ``value``, unless somebody has decoded them, as with jq. Text
such as "5432" is valid either way, so for such records the caller must state the encoding.
"""

import base64
import json
from collections.abc import Iterator
from typing import Any, BinaryIO, Final, NamedTuple

from kvstore.client import Entry
from kvstore.text.spelling import did_you_mean, meant
from kvstore.transfer.json_objects import BadFile as BadFile
from kvstore.transfer.json_objects import Reader

ENCODINGS: Final = ("base64", "text")
"""What the fields ``key`` and ``value`` may hold."""
_FIELDS: Final = frozenset({"key", "key_base64", "value", "value_base64", "lease"})
_EXPECTED_FORM: Final = (
    '; expected one object for each key, such as {"key": "a", "value": "1"}.'
    " If the file is one mapping from keys to values, begin it with the line ---"
)
_READABLE: Final = json.JSONEncoder(ensure_ascii=False).encode


class NeedsOption(BadFile):
    """The file can be imported only with an option, which the message names."""


class Record(NamedTuple):
    """One key and value read from a file.

    Attributes:
        omitted: etcdctl printed no value. It is empty, or ``--keys-only`` was given.
        listing: the same for all records of one response or array.
    """

    key: bytes
    value: bytes
    leased: bool
    line: int
    omitted: bool = False
    listing: int = 0


def line_of(entry: Entry[bytes]) -> bytes:
    record = {}
    for name, data in (("key", entry.key), ("value", entry.value)):
        try:
            record[name] = data.decode()
        except UnicodeDecodeError:
            record[f"{name}_base64"] = base64.b64encode(data).decode()
    if entry.lease:
        record["lease"] = f"{entry.lease:x}"
    line = _READABLE(record)
    if not line.isprintable():  # escape characters that editors or terminals would interpret
        line = "".join(each if each.isprintable() else json.dumps(each)[1:-1] for each in line)
    return f"{line}\n".encode()


def read_records(
    file: BinaryIO, *, allow_empty: bool = True, encoding: str | None = None
) -> Iterator[Record]:
    """Yield the keys of a file. `encoding` is one of `ENCODINGS`, or None. Raises BadFile."""
    reader = Reader(file)
    if reader.at_end() and not allow_empty:
        raise NeedsOption(
            "it is empty, as after an export that failed. If there were no keys to export, write {}"
            " in it, or pass --allow-empty"
        )
    if mapping := reader.mapping():
        yield from _mapped(*mapping, encoding)
        return
    looks_encoded: bool | None = None
    for listing, line, fields in reader.records():
        try:
            converted = _converted(fields, encoding)
        except ValueError as error:
            kind = NeedsOption if isinstance(error, NeedsOption) else BadFile
            raise kind(f"line {line}: {error}") from None
        yield Record(*converted, line, not fields.keys() & {"value", "value_base64"}, listing)
        if encoding is None and looks_encoded is not False:
            looks_encoded = _is_encoded_text(fields)
    if looks_encoded:  # jq can drop the fields that mark etcdctl's records
        raise NeedsOption(
            "every key and value is valid base64, as in etcdctl's output. Pass --encoding=base64"
            " to decode them, or --encoding=text to import them as they are"
        )


def _mapped(text: str, is_json: bool, encoding: str | None) -> Iterator[Record]:
    from kvstore.transfer.mappings import read_mapping  # late, because PyYAML is slow to load

    if encoding == "base64":
        raise BadFile("it is a mapping, whose values are text: omit --encoding")
    for line, key, value in read_mapping(text, is_json=is_json):
        try:
            yield Record(*_converted({"key": key, "value": value}, "text"), line)
        except ValueError as error:
            raise BadFile(f"line {line}: {error}") from None


def _is_encoded_text(found: dict[str, Any]) -> bool:
    """Return whether a record could also be read as base64, with a key that is then text."""
    try:
        _data(found, "value", "base64")
        return "key" in found and _data(found, "key", "base64").decode().isprintable()
    except ValueError:
        return False


def _converted(found: Any, encoding: str | None) -> tuple[bytes, bytes, bool]:
    if not isinstance(found, dict):
        raise ValueError('expected an object such as {"key": "a", "value": "1"}')
    leased = found.get("lease") not in (None, 0, "", "0")
    if "mod_revision" in found or "create_revision" in found:
        if encoding is None:
            raise NeedsOption(
                "this is a record of `etcdctl get -w json`. Pass --encoding=base64 if it is as"
                " etcdctl wrote it, or --encoding=text if its key and value have been decoded"
            )
        found = {name: found.get(name, "") for name in ("key", "value")}  # an empty one is omitted
    elif unknown := found.keys() - _FIELDS:
        name = min(unknown)
        similar = meant(name, _FIELDS) if found.keys() & _FIELDS else ""
        raise ValueError(f"there is no field {name!r}{did_you_mean(similar) or _EXPECTED_FORM}")
    if not (key := _data(found, "key", encoding)):
        raise ValueError("the key is empty")
    return key, _data(found, "value", encoding), leased


def _data(found: dict[str, Any], name: str, encoding: str | None) -> bytes:
    encoded = f"{name}_base64"
    if (name in found) == (encoded in found):
        raise ValueError(f'expected either "{name}" or "{encoded}"')
    text = found[name] if name in found else found[encoded]
    if not isinstance(text, str):
        raise ValueError(f"the {name} must be a string: put it in quotes")
    is_text = name in found and encoding != "base64"
    try:
        return text.encode() if is_text else base64.b64decode(text, validate=True)
    except ValueError:
        why = "has half of a surrogate pair" if is_text else "is not base64"
        raise ValueError(f"the {name} {why}") from None
