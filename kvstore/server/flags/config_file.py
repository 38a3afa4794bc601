"""Read etcd's config file: YAML or JSON, with etcd's keys.

The key decides a value's type, not YAML's guess: a token that looks like a date or a number stays
as it was written.
"""

import base64
import os
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

import yaml
from yaml import MappingNode, Node, ScalarNode, SequenceNode
from yaml.composer import Composer
from yaml.constructor import SafeConstructor

from kvstore.server.config.config import ConfigError, Report, fail
from kvstore.server.flags.blanks import note_blank_keys
from kvstore.server.flags.deprecated import DEPRECATED_BY_CONFIG_KEY
from kvstore.server.flags.ignored import before_correcting, flag_meant, is_lost, plain_name
from kvstore.server.flags.table import BY_CONFIG_KEY, BY_NAME, Flag, Kind, Status
from kvstore.server.flags.values import Notice, Settings, Value, expected_form, parse_value
from kvstore.text.go_syntax import MAX_INT64, MAX_UINT32, MAX_UINT64, parse_duration_ns
from kvstore.text.spelling import nearest
from kvstore.text.yaml_merges import is_merge, merged_pairs

GO_FIELDS: Final = {
    "ClientTLSInfo.AllowedCN": "client-cert-allowed-cn",
    "ClientTLSInfo.AllowedHostname": "client-cert-allowed-hostname",
    "ClientTLSInfo.CRLFile": "client-crl-file",
    "PeerTLSInfo.AllowedCN": "peer-cert-allowed-cn",
    "PeerTLSInfo.AllowedHostname": "peer-cert-allowed-hostname",
    "PeerTLSInfo.CRLFile": "peer-crl-file",
}
"""Undocumented config keys that etcd honours -> their flags. They restrict who may connect, so
ignoring them would be unsafe."""

KEY_OF: Final = {
    **{name: flag.config_key for name, flag in BY_NAME.items() if flag.kind is not Kind.ANY},
    **{name: field for field, name in GO_FIELDS.items() if not BY_NAME[name].config_key},
}
"""Each flag's name -> its config key, or None."""

_Unused = list[tuple[str, Node]]
"""The keys that have no effect, each with its value."""

_KEYS: Final = {
    **BY_CONFIG_KEY,
    **DEPRECATED_BY_CONFIG_KEY,
    **{key.lower(): BY_NAME[name] for key, name in GO_FIELDS.items()},
}
_SECTIONS: Final = frozenset(
    key[:i] for key in _KEYS for i, character in enumerate(key) if character == "."
)
_BOOLEANS: Final = {**SafeConstructor.bool_values, "y": True, "n": False}
_RANGES: Final = {
    Kind.INT: (-MAX_INT64 - 1, MAX_INT64),
    Kind.DURATION: (-MAX_INT64 - 1, MAX_INT64),
    Kind.UINT: (0, MAX_UINT64),
    Kind.UINT32: (0, MAX_UINT32),
}
_VARIABLE: Final = re.compile(rb"^(export +)?ETCD_\w+=", re.MULTILINE)
_BINARY: Final = "tag:yaml.org,2002:binary"
_STRING: Final = "tag:yaml.org,2002:str"
_LOADED: Final = (
    "loaded server configuration, other configuration command line flags and environment "
    "variables will be ignored if provided"
)


def read_config_file(path: str, report: Report = fail) -> Settings:
    """Read a config file. An unknown key gets a warning with the nearest known one.

    Reports `ConfigError` for an unreadable file, and for each invalid value and each vital setting
    that would be ignored, with its key and line.
    """
    settings = Settings(config_file=path, notices=[Notice("info", _LOADED, {"path": path})])
    try:
        content = Path(path).read_bytes()
        if _VARIABLE.search(content):
            text = (
                f"--config-file {path}: this file sets ETCD_* variables, but a config file is YAML"
                " or JSON. Load it into the environment instead, as with systemd's EnvironmentFile"
                " or docker run --env-file"
            )
            report(ConfigError(text))
        else:
            _add_documents(settings, _parse(content), report)
    except OSError as error:
        unreadable = ConfigError(f"--config-file: open {path}: {error.strerror}")
        unreadable.__cause__ = error
        report(unreadable)
    except (yaml.YAMLError, ValueError, OverflowError, RecursionError) as error:
        text = " ".join(str(error).replace('"<byte string>", ', "").split())
        report(ConfigError(f"--config-file {path}: not YAML or JSON: {text}"))
    return settings


def _add_documents(settings: Settings, nodes: list[Node], report: Report) -> None:
    # etcd reads even an empty first document, and then starts without its data and its TLS.
    documents = [node for node in nodes if not _is_null(node)]
    unused: _Unused = [("", node) for node in documents[1:]]
    if unused:
        settings.warn(f"ignored all but the first YAML document in {settings.config_file}")
    if documents:
        _add_section(settings, "", documents[0], unused, report)
    seen: set[Node] = set()
    for key, node in unused:
        for leaf in _leaves(key, node, seen):
            _refuse_if_lost(settings, *leaf, report)
    top = merged_pairs(documents[0]) if documents and isinstance(documents[0], MappingNode) else ()
    note_blank_keys(settings, {_key(key).lower(): _has_value(node) for key, node in top})


def _has_value(node: Node) -> bool:
    return not _is_null(node) and node.value != ""


def _leaves(key: str, node: Node, seen: set[Node]) -> Iterator[tuple[str, Node]]:
    """Yield the dotted keys at or below `key`, with their values. Aliases may form cycles."""
    if not isinstance(node, MappingNode):
        yield key, node
    elif node not in seen:
        seen.add(node)
        for name, value in merged_pairs(node):
            if isinstance(name, ScalarNode):
                yield from _leaves(f"{key}.{name.value}".removeprefix("."), value, seen)


def _refuse_if_lost(settings: Settings, key: str, node: Node, report: Report) -> None:
    section, _, name = key.lower().rpartition(".")
    name = plain_name(name)
    sides = [side for side in ("peer", "discovery", "client") if side in section]
    flag = flag_meant(*(f"{side}-{name}" for side in sides[:1]), name)
    items = node.value if isinstance(node, SequenceNode) else [node]
    text = ",".join(i.value for i in items if isinstance(i, ScalarNode) and not _is_null(i))
    if flag and KEY_OF.get(flag.name) and is_lost(settings, flag, text):
        problem = (
            f'--config-file {settings.config_file}: key "{key}" has no effect'
            f" (line {node.start_mark.line + 1}). Remove it, or write it once in the first"
            f" document, as {_nested(str(KEY_OF[flag.name]))}"
        )
        report(ConfigError(problem + before_correcting(settings, flag)))


def _nested(key: str) -> str:
    return " under ".join(f'"{part}"' for part in reversed(key.split(".")))


class _Composer(Composer):
    """Treats anchors and tags as etcd's parser does."""

    peek_event: Any

    def compose_node(self, parent: Node | None, index: Node | int | None) -> Node:
        event = self.peek_event()
        is_alias = isinstance(event, yaml.AliasEvent)
        if not is_alias:
            self.anchors.pop(event.anchor, None)  # An anchor may be defined again.
        node = super().compose_node(parent, index)
        if not isinstance(node, ScalarNode):
            return node
        if is_alias:  # An alias of "<<" is an ordinary key.
            return ScalarNode(_STRING, node.value, node.start_mark) if is_merge(node) else node
        node.tag = event.tag or node.tag  # PyYAML would read the string "! null" as null.
        if node.tag == _BINARY:
            with suppress(ValueError):
                node.value = _from_base64(node.value)
                node.tag = _STRING
        return node


class _PythonLoader(_Composer, yaml.SafeLoader):
    ESCAPE_REPLACEMENTS = yaml.SafeLoader.ESCAPE_REPLACEMENTS | {"'": "'"}  # type: ignore[misc]


def _from_base64(text: str) -> str:
    """Decode a ``!!binary`` scalar. Like Go, replace each byte that is not valid UTF-8."""
    data = base64.b64decode(re.sub("[\r\n]", "", text), validate=True)
    return re.sub("[\udc80-\udcff]", "\ufffd", data.decode(errors="surrogateescape"))


def _parse(content: bytes) -> list[Node]:
    """Return the documents. Like etcd's parser, libyaml accepts tabs where PyYAML's does not."""
    try:
        return list(yaml.compose_all(content, _PythonLoader))
    except yaml.YAMLError:
        if not yaml.__with_libyaml__:
            raise

    class Loader(_Composer, yaml.CSafeLoader):
        """Builds the nodes in Python: in C, deep nesting overflows the stack."""

        def __init__(self, stream: bytes) -> None:
            yaml.CSafeLoader.__init__(self, stream)
            Composer.__init__(self)

    return list(yaml.compose_all(content, Loader))


def _is_null(node: Node) -> bool:
    return node.tag == "tag:yaml.org,2002:null"


def _add_section(
    settings: Settings, section: str, node: Node, unused: _Unused, report: Report
) -> None:
    if not isinstance(node, MappingNode):
        what = f'"{section}" is a section' if section else "must hold a mapping of keys to values"
        report(ConfigError(f"--config-file {settings.config_file}: {what}"))
        return
    prefix = f"{section}." if section else ""
    for key, count in Counter(_key(name).lower() for name, _ in node.value).items():
        if count > 1 and (prefix.lower() + key) in {*_KEYS, *_SECTIONS}:
            settings.warn(f'key "{prefix}{key}" occurs {count} times in {settings.config_file}')
    last = {_key(name): value for name, value in node.value}
    unused += [
        (prefix + _key(name), value)
        for name, value in node.value
        if last[_key(name)] is not value and not is_merge(name)
    ]
    entries = {}
    for name, value in merged_pairs(node):
        if is_merge(name):
            raise ValueError(f'"<<" in line {name.start_mark.line + 1} can merge only mappings')
        entries[prefix + _key(name)] = value
    # As in etcd, the last of equal keys wins, and lower case wins over other spellings.
    for key, value in sorted(entries.items()):
        flag = _KEYS.get(key.lower())
        if flag and flag.status is not Status.IGNORED and "." in key.removeprefix(prefix):
            settings.warn(f'etcd would ignore key "{key}" in {settings.config_file}; nest it')
        if flag:
            _add_key(settings, key, flag, value, report)
        elif key.lower() not in _SECTIONS:
            settings.warn(f'ignored unknown key "{key}" in {settings.config_file}{_hint(key)}')
            unused.append((key, value))
        elif not _is_null(value):
            _add_section(settings, key, value, unused, report)


def _key(node: Node) -> str:
    if not isinstance(node, ScalarNode):
        raise ValueError(f"the key in line {node.start_mark.line + 1} is not a string")
    return str(node.value)


def _add_key(settings: Settings, key: str, flag: Flag, node: Node, report: Report) -> None:
    path = settings.config_file
    if _is_null(node) or (node.value == "" and flag.kind is not Kind.STRING):
        return
    if node.tag == _BINARY:
        settings.warn(f'read the invalid base64 of key "{key}" as text in {path}')
    try:
        settings.values[flag.name] = _value(flag, node)
        settings.sources[flag.name] = f'"{key}" in {path}'
    except ValueError as error:
        settings.invalid.add(flag.name)
        line = node.start_mark.line + 1
        report(ConfigError(f'--config-file {path}: key "{key}" {error} (line {line})'))


def _hint(key: str) -> str:
    """Suggest a key, also for a flag's or variable's name and for a key in the wrong section."""
    key_of = KEY_OF | {name: name for name in (*_KEYS, *_SECTIONS)}
    typed = plain_name(key)
    last = typed.rpartition(".")[2]
    name = last if last in BY_CONFIG_KEY else nearest(typed, key_of, cutoff=0.6)
    if not name:
        return ""
    return f'; did you mean "{key_of[name]}"?' if key_of[name] else f"; --{name} has no config key"


def _value(flag: Flag, node: Node) -> Value:
    """Return the value of a key. Raises ValueError with a text that follows the key's name."""
    if isinstance(node, SequenceNode) and flag.kind in (Kind.STRINGS, Kind.URLS):
        items = tuple(_text(item, "a list of strings") for item in node.value)
        if flag.name == "log-outputs":
            return tuple(filter(None, items))
        if flag.kind is Kind.STRINGS:
            return items
        text = ",".join(items)
    else:
        text = _text(node, "a single value")
    if flag.kind is Kind.BOOL:
        if text.lower() not in _BOOLEANS:
            raise ValueError("must be true or false")
        return _BOOLEANS[text.lower()]
    if flag.kind in _RANGES:
        return _number(flag, text)
    try:
        return parse_value(flag, text)
    except ValueError as error:
        reason = f"use {' or '.join(filter(None, flag.choices))}" if flag.choices else error
        raise ValueError(f'cannot be "{text}": {reason}') from None


def _text(node: Node, expected: str) -> str:
    if not isinstance(node, ScalarNode):
        raise ValueError(f"must be {expected}")
    if "\0" in node.value:
        raise ValueError("must not contain a NUL character")
    text = "" if _is_null(node) else str(node.value)
    try:  # PyYAML does not join the surrogate pairs of JSON's escapes
        text = text.encode("utf-16", "surrogatepass").decode("utf-16")
    except UnicodeError:
        raise ValueError("must be valid Unicode") from None
    try:
        os.fsencode(text)  # it may be a path
    except UnicodeError:
        raise ValueError("has a character that the locale lacks: set PYTHONUTF8=1") from None
    return text


def _number(flag: Flag, text: str) -> int:
    """Parse an integer. Helm and other tools write large ones as floats: ``8.589934592e+09``."""
    kind = flag.kind
    form = expected_form(flag, text)
    expected = f"an integer: {form}" if "unit" in form else "an integer"
    if kind is Kind.DURATION:
        expected = "a duration such as 5s, or an integer number of nanoseconds"
        with suppress(ValueError):
            return parse_duration_ns(text)
    number = Decimal("NaN")
    is_float = False
    try:
        number = Decimal(SafeConstructor().construct_yaml_int(ScalarNode("", text.lower())))
    except ValueError, IndexError:
        with suppress(ArithmeticError):
            number = Decimal(text)
            is_float = True
    if not number.is_finite() or number != number.to_integral_value():
        raise ValueError(f"must be {expected}")
    low, high = _RANGES[kind]
    if not low <= number <= high:
        raise ValueError(f"must be {expected}, {low} to {high}")
    if is_float:  # etcd rounds it to 53 bits.
        return max(low, min(int(Decimal(str(float(number)))), high))
    return int(number)
