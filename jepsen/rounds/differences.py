"""Name the first key or member on which the members disagree, and what each of them holds."""

import asyncio
import zlib
from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import zip_longest
from typing import Any, Final

from jepsen.rounds.client import Connection

PAGE: Final = 200
"""Keys that are read at a time."""
MAX_VALUE: Final = 24
"""Longest value that is shown in full, in bytes."""
_ABSENT: Final = "absent"


def by_member(held: Mapping[str, object]) -> str:
    """Return a phrase such as "7 on m0 and m2, but 8 on m1"."""
    names: dict[object, list[str]] = defaultdict(list)
    for name, value in held.items():
        names[value].append(name)
    first, *others = (f"{value} on {' and '.join(each)}" for value, each in names.items())
    return f"{first}, but {', '.join(others)}" if others else first


def first_member(roles: Mapping[str, Mapping[int, str]]) -> str:
    """Describe the first difference between member lists (ID -> role); "" if there is none."""
    for member_id in sorted({each for listed in roles.values() for each in listed}):
        held = {name: listed.get(member_id, _ABSENT) for name, listed in roles.items()}
        if len(set(held.values())) > 1:
            return f"member {member_id:x} is {by_member(held)}"
    return ""


async def first_key(connections: Sequence[Connection], revision: int) -> str:
    """Describe the first key that differs up to a revision; "" if none does. Raises `Failed`.

    Later writes can hide a difference or spread it, so this looks where the histories part.
    """
    headers = await _ask(connections, "range", key=b"\0", count_only=True)
    newest = min(revision, *(each.header.revision for each in headers))
    parted = await _first_revision_that_differs(connections, newest)
    return await _first_key_at(connections, parted) or await _first_key_at(connections, newest)


async def _ask(connections: Sequence[Connection], rpc: str, **fields: Any) -> list[Any]:
    return await asyncio.gather(*(each.call(rpc, **fields) for each in connections))


async def _first_revision_that_differs(connections: Sequence[Connection], newest: int) -> int:
    """Bisect the history by its hashes. Returns `newest` if they show no earlier difference."""
    hashes = await _ask(connections, "hash_kv", revision=newest)
    compacted = {max(each.compact_revision, 0) for each in hashes}
    if len(compacted) > 1:  # such hashes cannot be compared
        return newest
    low = compacted.pop() + 1
    high = newest
    while low < high:
        middle = (low + high) // 2
        hashes = await _ask(connections, "hash_kv", revision=middle)
        if len({each.hash for each in hashes}) > 1:
            high = middle
        else:
            low = middle + 1
    return high


async def _first_key_at(connections: Sequence[Connection], revision: int) -> str:
    start = b"\0"
    names = [each.name for each in connections]
    while True:
        pages = await _ask(
            connections, "range", key=start, range_end=b"\0", revision=revision, limit=PAGE
        )
        for row in zip_longest(*(page.kvs for page in pages)):
            key = min(kv.key for kv in row if kv is not None)
            if any(kv != row[0] for kv in row):
                kvs = [kv if kv is not None and kv.key == key else None for kv in row]
                held = dict(zip(names, _describe(kvs), strict=True))
                return f"key {_quoted(key)} at revision {revision} is {by_member(held)}"
            start = key + b"\0"
        if not any(page.more and page.kvs for page in pages):
            return ""


def _describe(kvs: Sequence[Any]) -> list[str]:
    """Describe each member's record of a key: its value, and the other fields that differ."""
    present = [_fields(kv) for kv in kvs if kv is not None]
    differing = [name for name in present[0] if len({each[name] for each in present}) > 1]

    def describe(kv: Any) -> str:
        fields = ", ".join(f"{name} {_fields(kv)[name]}" for name in differing)
        return f"{_value(kv.value)} ({fields})" if fields else _value(kv.value)

    return [_ABSENT if kv is None else describe(kv) for kv in kvs]


def _fields(kv: Any) -> dict[str, object]:
    return {
        "create revision": kv.create_revision,
        "mod revision": kv.mod_revision,
        "version": kv.version,
        "lease": f"{kv.lease:x}" if kv.lease else "none",
    }


def _value(value: bytes) -> str:
    """Quote a value. A checksum tells long values apart that begin alike."""
    if len(value) <= MAX_VALUE:
        return _quoted(value)
    return f"{_quoted(value[:MAX_VALUE])}… ({len(value):,} bytes, CRC {zlib.crc32(value):08x})"


def _quoted(data: bytes) -> str:
    return repr(data).removeprefix("b")
