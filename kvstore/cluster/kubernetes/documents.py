"""Splits YAML and JSON into documents without changing what they mean to kubectl.

kube-apiserver parses YAML as kubectl does, and Python's rules for values such as 12:30, 0o644 or
"on" differ from theirs. So nothing here decides a scalar's type. A document keeps its own text.
Only a part of one, such as an item of a List, has to be written again.
"""

import json
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import yaml

from kvstore.text.yaml_merges import UNTAGGED, merged_pairs

_LOADER: Final = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_SEPARATOR: Final = re.compile(r"^(?=---\s)", re.MULTILINE)
_VERSION_DIRECTIVE: Final = re.compile(r"^%YAML .*(?=\n---\s)", re.MULTILINE)
_INNER_BOM: Final = re.compile(r"\A(---.*\n)\ufeff")
_MAY_HAVE_A_TYPE: Final = re.compile(r"[\w.+~<-]+", re.ASCII)
"""Matches every number, boolean, null and merge key. Any other plain scalar is a string."""
_SPECIAL_IN_YAML: Final = re.compile("[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")
_LONE_SURROGATE: Final = re.compile("[\ud800-\udfff]")


class NotYamlError(ValueError):
    """Invalid YAML at `line` (0 if unknown). It never quotes the file, which may hold a Secret."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


@dataclass(frozen=True, slots=True)
class Document:
    """A document that is not empty. `text` starts after `lines_before` lines of its file."""

    root: yaml.Node
    text: str
    lines_before: int

    def line_of(self, node: yaml.Node) -> int:
        return self.lines_before + int(node.start_mark.line) + 1


def split(data: bytes) -> Iterator[Document]:
    """Yield the documents of a file. Raises NotYamlError."""
    lines_before = 0
    for part in _SEPARATOR.split(_as_yaml(data)):
        text = _INNER_BOM.sub(r"\1", part)  # from files that were concatenated
        roots = _parse(text, lines_before)
        for root in roots:
            if root.value not in ("", "null", "~", []):
                yield Document(root, text if len(roots) == 1 else write(root), lines_before)
        lines_before += text.count("\n")


def _as_yaml(data: bytes) -> str:
    """Decode a file. Like kubectl, end each line with LF, even the last one."""
    try:
        text = data.decode(json.detect_encoding(data)).replace("\r\n", "\n")
    except UnicodeError:
        raise NotYamlError(0, "this is not text in UTF-8 or UTF-16") from None
    try:
        return "".join(f"---\n{value}\n" for value in _json_values(text))
    except ValueError, RecursionError:
        return _VERSION_DIRECTIVE.sub("", text.removesuffix("\n") + "\n")


def _json_values(text: str) -> Iterator[str]:
    """Re-encode each JSON value as valid YAML, which allows no tabs or surrogate pairs."""
    while text := text.lstrip():
        value, end = json.JSONDecoder().raw_decode(text)
        encoded = _LONE_SURROGATE.sub("\ufffd", json.dumps(value, ensure_ascii=False))
        yield _SPECIAL_IN_YAML.sub(lambda found: f"\\u{ord(found[0]):04x}", encoded)
        text = text[end:]


def _parse(text: str, lines_before: int) -> list[yaml.Node]:
    try:
        events = yaml.parse(text, _LOADER)
        starts = (event for event in events if isinstance(event, yaml.DocumentStartEvent))
        return [_compose(next(events), events, {}) for _ in starts]
    except yaml.MarkedYAMLError as error:
        line = lines_before + (error.problem_mark.line if error.problem_mark else 0) + 1
        raise NotYamlError(line, f"this is not YAML: {error.problem}") from None
    except yaml.YAMLError:
        raise NotYamlError(0, "this is not text in UTF-8 or UTF-16") from None
    except RecursionError:
        raise NotYamlError(lines_before + 1, "this document is nested too deeply") from None


def _compose(event: Any, events: Iterator[Any], anchors: dict[str, yaml.Node]) -> yaml.Node:
    """Build a node. PyYAML's composer would lose explicit tags, and refuse a reused anchor."""
    mark = event.start_mark
    if isinstance(event, yaml.AliasEvent):
        if event.anchor not in anchors:
            raise yaml.MarkedYAMLError(None, None, "found undefined alias", mark)
        return anchors[str(event.anchor)]
    node: yaml.Node
    tag = event.tag or UNTAGGED
    if isinstance(event, yaml.ScalarEvent):
        is_plain = not event.style and tag == UNTAGGED
        keeps_style = is_plain and (not event.value or _MAY_HAVE_A_TYPE.fullmatch(event.value))
        style = None if keeps_style else '"'  # the only style that can spell any string
        node = yaml.ScalarNode(tag, event.value, mark, style=style)
    else:
        children = []
        while not isinstance(child := next(events), yaml.CollectionEndEvent):
            children.append(_compose(child, events, anchors))
        if isinstance(event, yaml.MappingStartEvent):
            pairs = list(zip(children[::2], children[1::2], strict=True))
            node = yaml.MappingNode(tag, pairs, mark, flow_style=event.flow_style)
        else:
            node = yaml.SequenceNode(tag, children, mark, flow_style=event.flow_style)
    if event.anchor:
        anchors[event.anchor] = node
    return node


class _Dumper(yaml.BaseDumper):
    def resolve(self, kind: Any, value: Any, implicit: Any) -> str:
        """Write exactly the tags that the file had."""
        return UNTAGGED

    def emit(self, event: Any) -> None:
        if isinstance(event, yaml.ScalarEvent) and not event.value and not event.style:
            event.value = "null"  # in {a: }, PyYAML would write an empty string
        super().emit(event)


def write(node: yaml.Node) -> str:
    """Serialize a node as a YAML document that kubectl reads as it would read the original."""
    return str(yaml.serialize(node, Dumper=_Dumper, explicit_start=True, width=sys.maxsize))


def fields_of(node: yaml.Node | None) -> dict[str, yaml.Node]:
    """Return a mapping's values by key, resolving merge keys (<<). Other nodes have none."""
    return {name: value for name, (_, value) in _pairs(node).items()}


def _pairs(node: yaml.Node | None) -> dict[str, tuple[yaml.Node, yaml.Node]]:
    pairs = merged_pairs(node) if isinstance(node, yaml.MappingNode) else []
    return {text_of(key): (key, value) for key, value in pairs}


def with_fields(mapping: yaml.Node, changes: dict[str, yaml.Node | None]) -> yaml.Node:
    """Return a copy with values replaced, or removed for None. Aliases keep the original."""
    assert isinstance(mapping, yaml.MappingNode)
    pairs = [(key, changes.get(name, value)) for name, (key, value) in _pairs(mapping).items()]
    kept = [(key, value) for key, value in pairs if value is not None]
    return yaml.MappingNode(mapping.tag, kept, flow_style=mapping.flow_style)


def items_of(node: yaml.Node | None) -> list[yaml.Node]:
    """Return a sequence's items. Other nodes have none."""
    return list(node.value) if isinstance(node, yaml.SequenceNode) else []


def text_of(node: yaml.Node | None) -> str:
    """Return a scalar's text, or "" for null and for other nodes."""
    if not isinstance(node, yaml.ScalarNode):
        return ""
    is_null = not node.style and node.value in ("~", "null", "Null", "NULL")
    return "" if is_null else str(node.value)
