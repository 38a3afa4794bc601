"""Sorts calls into kinds, by their method, their shape and their group of keys.

A kind stands for one place in a program's code. Example: both of these calls are of the kind
``Txn if create then put "shards/*"``.

    Txn if create("shards/150") = 0 then put "shards/150" = "a"
    Txn if create("shards/220") = 0 then put "shards/220" = "b"
"""

import re
import zlib
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvstore.api.operations import READS, Action, Operation, Txn
from kvstore.text.key_shapes import key_shape
from kvstore.text.words import quoted

ANY: Final = b"*"
MAX_NAMES: Final = 5
"""How many names at one place of a key get kinds of their own. More are data, such as users."""
MAX_GROUPS: Final = 100
"""The limit on the groups of all kinds together. Binary keys can vary in every part."""
_MAX_LIKE: Final = 2
"""A batch of keys without folders has as many top folders as keys."""
_PART: Final = re.compile(rb"(?=.)([^/:._-]*)([/:._-]?)", re.DOTALL)


class CallKind(NamedTuple):
    """A kind of call. Its `group` is a key with `ANY` for each part that varies."""

    method: str
    shape: str = ""
    group: bytes = b""

    def __str__(self) -> str:
        group = quoted(self.group) if self.group else ""
        return " ".join(filter(None, (self.method, self.shape, group)))

    @property
    def digest(self) -> str:
        """A short name for a command line."""
        return f"{zlib.crc32(repr(tuple(self)).encode()) >> 8:06x}"


def narrow_kind(method: str, request: Operation | Txn | None) -> CallKind:
    """Return a call's kind if only numbers and ids vary. It does not depend on any other call."""
    if request is None:
        return CallKind(method)
    parts = request.parts(all_branches=True) if isinstance(request, Txn) else [request]
    operations = [each for each in parts if isinstance(each, Operation)]
    # One key stands for all, or each combination of keys would be a kind.
    keys = [each.key for each in sorted(operations, key=lambda each: each.action in READS)]
    keys += [each.span.key for each in request.compares] if isinstance(request, Txn) else []
    shape = _txn_shape(request) if isinstance(request, Txn) else _traits(request)
    return CallKind(method, shape, key_shape(keys[0], ANY) if keys else b"")


class CallKinds:
    """Learns which names in a program's keys vary, and merges the kinds that differ in them."""

    def __init__(self) -> None:
        self._names: dict[CallKind, set[bytes]] = {}
        """The parts that have followed the start of a group."""
        self._kinds: set[CallKind] = set()

    def of(self, narrow: CallKind) -> CallKind:
        if narrow in self._kinds:
            return narrow
        is_full = len(self._kinds) >= MAX_GROUPS
        kind = narrow._replace(group=b"")
        for name, separator in _PART.findall(narrow.group):
            names = self._names.get(kind, set()) if is_full else self._names.setdefault(kind, set())
            if len(names) < MAX_NAMES:
                names.add(name)
            kind = kind._replace(group=kind.group + (name if name in names else ANY) + separator)
        if is_full and kind not in self._kinds:
            return kind._replace(group=kind.group and ANY)
        self._kinds.add(kind)
        return kind


def _txn_shape(txn: Txn) -> str:
    """Describe a Txn without its keys, and without the size of a batch."""
    lists = {
        "if": sorted({each.target for each in txn.compares}),
        "then": _branch_shape(txn.then),
        "else": _branch_shape(txn.otherwise),
    }
    filled = (f"{word} {'+'.join(parts)}" for word, parts in lists.items() if parts)
    return " ".join(filled).removeprefix("then ")


def _branch_shape(branch: Sequence[Operation | Txn]) -> list[str]:
    """List each action once for each top folder, so that a put with a receipt is "put+put"."""
    folders = defaultdict[str, set[bytes]](set)
    for part in branch:
        key = key_shape(part.key) if isinstance(part, Operation) else b""
        first = _PART.match(key)
        folders[_part_shape(part)].add(first[1] if first else b"")
    return sorted(shape for shape, own in folders.items() for _ in range(min(len(own), _MAX_LIKE)))


def _part_shape(part: Operation | Txn) -> str:
    if isinstance(part, Txn):
        return f"({_txn_shape(part)})"
    return f"{part.action} {_traits(part)}".rstrip()


def _traits(operation: Operation) -> str:
    traits = {
        "range": operation.end,
        "leased": operation.lease and operation.action is Action.PUT,
        "past": operation.revision and operation.action in READS,
    }
    return " ".join(word for word, applies in traits.items() if applies)
