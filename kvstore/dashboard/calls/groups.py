"""Groups the keys that differ only by an id, and the clients that differ only by a port.

A key is a path of parts, such as ``orders`` and ``/17``. Numbers and hexadecimal ids are recognized
by their shape. Any other part counts as an id once many different names have stood in its place.
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from functools import lru_cache
from itertools import takewhile
from typing import Final

from kvstore.api.operations import Span
from kvstore.text.key_shapes import key_shape

type Path = tuple[object, ...]
"""The parts that identify a group. None stands for any name."""

MAX_NAMES: Final = 10
"""How many names in the last part stay apart. Folders may have twice as many."""
_TOP_FOLDERS: Final = 10
"""The factor for top folders, which usually name programs or kinds of data."""
_MAX_KEY_BYTES: Final = 200
_FOLDERS: Final = re.compile(rb"/*[^/]+|/+")
_FIELDS: Final = re.compile(rb":*[^:]+|:+")
"""The parts of a key without a slash. In other keys, a colon may belong to an address."""
_MAX_PARTS: Final = 8
_RESOURCE: Final = re.compile(rb"/registry/(?:[^/]*\.[^/]*/|services/)?[^/]+(?=/)")
"""The folder in which kube-apiserver stores one resource."""
_HEX_LETTERS: Final = re.compile(rb"[a-f]{6,}")
"""A hexadecimal id may happen to have no digit."""
_FROM_FIRST_ID: Final = re.compile(rb"[0-9*].*", re.DOTALL)


def group_of(key: bytes) -> tuple[Path, list[bytes]]:
    """Return the path of a key's group, and the parts of its name."""
    key = key[:_MAX_KEY_BYTES]
    if resource := _RESOURCE.match(key):
        return (resource[0], b"/*"), [resource[0], b"/*"]
    parts = (_FOLDERS if b"/" in key else _FIELDS).findall(key)
    if len(parts) > _MAX_PARTS:
        parts[_MAX_PARTS - 1 :] = [b"".join(parts[_MAX_PARTS - 1 :])]
    return tuple(map(_shape_of, parts)), parts


@lru_cache(maxsize=4096)
def _shape_of(part: bytes) -> bytes:
    return key_shape(_HEX_LETTERS.sub(b"0", part), b"*")


def start_of(span: Span) -> tuple[str, bytes]:
    """Return a span's kind, and the key that stands for it. A page of a prefix counts as that."""
    if span.end[-1:] > b"\0":
        prefix = span.end[:-1] + bytes([span.end[-1] - 1])
        if span.key.startswith(prefix):
            return "prefix", prefix
    if span == (b"\0", b"\0"):
        return "all keys", b""
    return "from" if span.end else "", span.key


def common_name(one: list[bytes], other: list[bytes]) -> list[bytes]:
    """Return the name for two keys or groups with the same path, such as ``orders/*``."""
    return [a if a == b else _stem(a, b) + b"*" for a, b in zip(one, other, strict=True)]


def _stem(one: bytes, other: bytes) -> bytes:
    if one.endswith(b"*") and other.startswith(one[:-1]):
        return one[:-1]  # the usual case, and much faster
    pairs = takewhile(lambda pair: pair[0] == pair[1], zip(one, other, strict=False))
    return _FROM_FIRST_ID.sub(b"", bytes(byte for byte, _ in pairs))


def merge(paths: Iterable[Path], max_names: int = MAX_NAMES) -> dict[Path, Path]:
    """Map each path to one with None wherever too many names follow the same start."""
    merged = {path: path for path in paths}
    for depth in range(max(map(len, merged), default=0)):
        deep = {path: now for path, now in merged.items() if len(now) > depth}
        names = defaultdict[Path, set[object]](set)
        for now in deep.values():
            names[now[:depth], len(now) == depth + 1].add(now[depth])
        for path, now in deep.items():
            is_last = len(now) == depth + 1
            siblings = names[now[:depth], is_last]
            factor = 1 if is_last else 2 if depth else _TOP_FOLDERS
            if None in siblings or len(siblings) > max_names * factor:
                merged[path] = (*now[:depth], None, *now[depth + 1 :])
    return merged
