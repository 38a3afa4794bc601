"""Reads one mapping from keys to values, as people write it in YAML or JSON.

Nothing here resolves a scalar's type, so ``007``, ``no`` and ``1.10`` stay as they were typed. Both
syntaxes become the same tokens, and therefore have the same rules and limits.
"""

import json
import re
from collections.abc import Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

import yaml

from kvstore.text.words import printable, quoted
from kvstore.transfer.json_objects import BadFile

MAX_DEPTH: Final = 100
MAX_ALIAS_CHARACTERS: Final = 100_000_000
"""How much text all aliases together may stand for. Ten lines of them could ask for gigabytes."""

_LOADER: Final = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_STRING_TAGS: Final = ("!", "tag:yaml.org,2002:str")
_JSON_TOKEN: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"|[{}\[\]\n]|[\w.+-]++')
_FALSE_SPACE: Final = re.compile(r"^ *[\t\xa0]|:\xa0")
"""A tab or a no-break space, which the user cannot see."""
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_CONSTANTS: Final = {"": "null", "~": "null"} | {
    spelling: name
    for name in ("true", "false", "null")
    for spelling in (name, name.title(), name.upper())
}
_AS_JSON: Final = json.JSONEncoder(ensure_ascii=False).encode


class _Kind(Enum):
    PLAIN = auto()
    STRING = auto()
    ALIAS = auto()
    MAPPING = auto()
    LIST = auto()
    END = auto()


class _Token(NamedTuple):
    kind: _Kind
    line: int
    text: str = ""
    anchor: str | None = None


class _Node(NamedTuple):
    """A value. The `text` of a mapping or list is JSON, and `parts` serves the merge key."""

    kind: _Kind
    text: str
    depth: int = 0
    parts: dict[str, _Node] | list[_Node] | None = None

    @property
    def json(self) -> str:
        if self.parts is not None or (self.kind is _Kind.PLAIN and _NUMBER.fullmatch(self.text)):
            return self.text
        constant = _CONSTANTS.get(self.text) if self.kind is _Kind.PLAIN else None
        return constant or _AS_JSON(self.text)


_JSON_KINDS: Final = {"{": _Kind.MAPPING, "[": _Kind.LIST, "}": _Kind.END, "]": _Kind.END}
_YAML_KINDS: Final[dict[type, _Kind]] = {
    yaml.AliasEvent: _Kind.ALIAS,
    yaml.MappingStartEvent: _Kind.MAPPING,
    yaml.SequenceStartEvent: _Kind.LIST,
    yaml.MappingEndEvent: _Kind.END,
    yaml.SequenceEndEvent: _Kind.END,
}


def read_mapping(text: str, *, is_json: bool) -> Iterator[tuple[int, str, str]]:
    """Yield (line, key, value). With `is_json`, the text is known to be valid. Raises BadFile."""
    tokens = _json_tokens(text) if is_json else _yaml_tokens(text)
    # Comments alone, or a last "---", are an empty document.
    documents = (token for token in tokens if token.kind is not _Kind.PLAIN or token.text)
    if (first := next(documents, None)) is None:
        raise BadFile("it holds no mapping. To import no keys, write {}")
    if first.kind is not _Kind.MAPPING:
        raise BadFile(f"line {first.line}: expected a mapping such as 'key: value', or a # comment")
    for line, key, node in _Composer(tokens).pairs(1):
        yield line, key, node.text
    for second in documents:
        raise BadFile(f"line {second.line}: a second document begins; expected only one mapping")


def _json_tokens(text: str) -> Iterator[_Token]:
    line = 1
    for found in _JSON_TOKEN.finditer(text):
        if (word := found[0]) == "\n":
            line += 1
        elif word[0] == '"':
            yield _Token(_Kind.STRING, line, json.loads(word) if "\\" in word else word[1:-1])
        else:
            yield _Token(_JSON_KINDS.get(word, _Kind.PLAIN), line, word)


def _yaml_tokens(text: str) -> Iterator[_Token]:
    if found := yaml.reader.Reader.NON_PRINTABLE.search(text):  # the parser would name no line
        line = text.count("\n", 0, found.start()) + 1
        raise BadFile(f"line {line}: YAML does not allow the character {found[0]!a}")
    try:
        for event in yaml.parse(text, _LOADER):
            line = event.start_mark.line + 1 if event.start_mark else 0
            tag = getattr(event, "tag", None)
            if tag and tag not in _STRING_TAGS:
                raise BadFile(
                    f"line {line}: the tag {printable(tag)} is not supported. If it is part of the"
                    " value, put the value in quotes"
                )
            if isinstance(event, yaml.ScalarEvent):
                kind = _Kind.STRING if event.style or tag else _Kind.PLAIN
                yield _Token(kind, line, event.value, event.anchor)
            elif type(event) in _YAML_KINDS:
                yield _Token(_YAML_KINDS[type(event)], line, "", getattr(event, "anchor", None))
    except yaml.MarkedYAMLError as error:
        lines = [mark.line + 1 for mark in (error.problem_mark, error.context_mark) if mark]
        context = f", {error.context} from line {lines[-1]}" if error.context else ""
        why = f"line {lines[0]}: this is not YAML ({error.problem}{context})"
        advice = "A value with signs such as : * or \\ needs single quotes"
        for number, content in enumerate(text.split("\n", lines[0])[: lines[0]], 1):
            if number >= lines[-1] - 1 and (found := _FALSE_SPACE.search(content)):
                advice = f"Line {number} has {found[0][-1]!a}, where YAML needs a space"
        raise BadFile(f"{why}. {advice}") from None


class _Composer:
    """Turns tokens into values."""

    def __init__(self, tokens: Iterator[_Token]) -> None:
        self._tokens = tokens
        self._anchors: dict[str | None, _Node] = {}
        self._alias_characters = 0

    def pairs(self, depth: int) -> Iterator[tuple[int, str, _Node]]:
        """Yield (line, key, value) up to a mapping's end. Its own keys win over merged ones."""
        lines: dict[str, int] = {}
        merged: dict[str, tuple[int, str, _Node]] = {}
        while (token := next(self._tokens)).kind is not _Kind.END:
            line = token.line
            key = self._node(token, depth)
            if key.parts is not None:
                raise BadFile(f"line {line}: a key is a mapping or a list; put it in quotes")
            if key.text in lines:
                name = quoted(key.text.encode(errors="replace"))
                raise BadFile(f"line {line}: the key {name} is in line {lines[key.text]} already")
            lines[key.text] = line
            value = self._node(next(self._tokens), depth)
            if (key.kind, key.text) != (_Kind.PLAIN, "<<"):
                yield line, key.text, value
                continue
            for source in value.parts if isinstance(value.parts, list) else [value]:
                if not isinstance(source.parts, dict):
                    raise BadFile(f"line {line}: << can merge only mappings")
                for name, node in source.parts.items():
                    merged.setdefault(name, (line, name, node))
        yield from (pair for name, pair in merged.items() if name not in lines)

    def _node(self, token: _Token, depth: int) -> _Node:
        """Return the value that begins with a token, inside `depth` mappings and lists."""
        if token.kind is _Kind.ALIAS:
            return self._alias(token, depth)
        if token.kind in (_Kind.PLAIN, _Kind.STRING):
            node = _Node(token.kind, token.text)
        else:
            _require_depth(token, depth)
            node = self._collection(token.kind, depth + 1)
        if token.anchor:
            self._anchors[token.anchor] = node
        return node

    def _collection(self, kind: _Kind, depth: int) -> _Node:
        if kind is _Kind.MAPPING:
            fields = {key: node for _, key, node in self.pairs(depth)}
            text = ",".join(f"{_AS_JSON(key)}:{node.json}" for key, node in fields.items())
            inner = max((node.depth for node in fields.values()), default=0)
            return _Node(kind, f"{{{text}}}", inner + 1, fields)
        items = []
        while (token := next(self._tokens)).kind is not _Kind.END:
            items.append(self._node(token, depth))
        inner = max((node.depth for node in items), default=0)
        return _Node(kind, f"[{','.join(node.json for node in items)}]", inner + 1, items)

    def _alias(self, token: _Token, depth: int) -> _Node:
        if (node := self._anchors.get(token.anchor)) is None:
            raise BadFile(
                f"line {token.line}: the alias *{token.anchor} names no earlier value. If it is"
                " text, put it in quotes"
            )
        _require_depth(token, depth + node.depth - 1)
        self._alias_characters += len(node.text)
        if self._alias_characters > MAX_ALIAS_CHARACTERS:
            raise BadFile(
                f"line {token.line}: the aliases stand for more than {MAX_ALIAS_CHARACTERS:,}"
                " characters"
            )
        return node


def _require_depth(token: _Token, depth: int) -> None:
    if depth > MAX_DEPTH:
        raise BadFile(f"line {token.line}: a value is nested more than {MAX_DEPTH} deep")
