"""What clients have written and read last, so that it need not come from the backend.

`WriteCache` has the newest values as they are stored: whoever reads a key first has often just
heard of a change to it. `FieldCache` has those that were read, as a RangeResponse has them. Reading
a value from the backend, checking it and framing it take 4 µs, a lookup in `FieldCache` 0.1 µs. The
trade-off: up to 128 MiB of memory for both.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

KEPT_BYTES: Final = 64 << 20
"""Most bytes of keys and fields that are kept, and what each of them costs beside its text."""
ENTRY_BYTES: Final = 200

LONG_RANGE: Final = 100
"""Keys of a range from which its fields are kept only when it is read again: keeping them costs
more than all else, and most long ranges are read once."""
RANGES_NOTED: Final = 10_000
"""Number of long ranges read once that are remembered."""

SPARE_BYTES: Final = KEPT_BYTES // 64
"""Dropped in addition, so that the next fields find room."""


class FieldCache:
    """`kept` maps a key to its field number 2 of a RangeResponse, tag and length included."""

    __slots__ = ("_read_once", "bytes", "kept")

    def __init__(self) -> None:
        self.kept: dict[bytes, bytes] = {}
        self.bytes = 0
        self._read_once: set[bytes] = set()
        """The first keys of long ranges."""

    def is_first(self, keys: Sequence[bytes]) -> bool:
        """Return whether this is a long range that was not read lately, and note that it is."""
        if len(keys) < LONG_RANGE or keys[0] in self._read_once:
            return False
        if len(self._read_once) >= RANGES_NOTED:
            self._read_once.clear()
        self._read_once.add(keys[0])
        return True

    def keep(self, keys: Sequence[bytes], fields: Sequence[bytes]) -> None:
        """Keep fields that are not there yet. The oldest ones make room."""
        kept = self.kept
        kept.update(zip(keys, fields, strict=True))
        self.bytes += sum(map(len, keys)) + sum(map(len, fields)) + ENTRY_BYTES * len(keys)
        if self.bytes > KEPT_BYTES:
            self._evict(self.bytes - KEPT_BYTES + SPARE_BYTES)

    def _evict(self, size: int) -> None:
        """Drop the oldest fields. A dict walks over all that has left it each time, so this drops
        many at once."""
        oldest = []
        for key, field in self.kept.items():
            oldest.append(key)
            size -= len(key) + len(field) + ENTRY_BYTES
            if size <= 0:
                break
        for key in oldest:
            self.forget(key)

    def forget(self, key: bytes) -> None:
        """Drop the field of a key that changes."""
        field = self.kept.pop(key, None)
        if field is not None:
            self.bytes -= len(key) + len(field) + ENTRY_BYTES


WRITTEN_BYTES: Final = 32 << 20
"""Bytes of values in a generation of `WriteCache`; there are two."""

WRITTEN_VALUE_BYTES: Final = 1 << 14
"""Longest value that is kept. Longer ones are few, and soon read again from the backend."""


class WriteCache:
    """The values written last: KeyValues as they are stored.

    Old ones leave by generations, because counting the bytes of each would cost every write more
    than most are worth.
    """

    __slots__ = ("_free_bytes", "_old", "_young")

    def __init__(self) -> None:
        self._young: dict[bytes, bytes] = {}
        self._old: dict[bytes, bytes] = {}
        self._free_bytes = WRITTEN_BYTES

    def _next_generation(self) -> None:
        """Drop the older values."""
        self._old, self._young = self._young, {}
        self._free_bytes = WRITTEN_BYTES

    def add(self, key: bytes, value: bytes) -> None:
        """Note a write."""
        if len(value) > WRITTEN_VALUE_BYTES:
            self.forget(key)
            return
        self._young[key] = value
        self._free_bytes -= len(value) + ENTRY_BYTES
        if self._free_bytes < 0:
            self._next_generation()

    def add_many(self, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Do `add` for each key and its value."""
        size = sum(map(len, values))
        if size > WRITTEN_VALUE_BYTES and max(map(len, values)) > WRITTEN_VALUE_BYTES:
            for key, value in zip(keys, values, strict=True):
                self.add(key, value)
            return
        self._young.update(zip(keys, values, strict=True))
        self._free_bytes -= size + ENTRY_BYTES * len(keys)
        if self._free_bytes < 0:
            self._next_generation()

    def forget(self, key: bytes) -> None:
        """Note that a key was deleted."""
        self._young.pop(key, None)
        self._old.pop(key, None)

    def get(self, key: bytes) -> bytes | None:
        """Return the newest value of a key, None if it is not here."""
        return self._young.get(key) or self._old.get(key)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the newest value of each key, None if it is not here."""
        found = list(map(self._young.get, keys))
        if all(found):
            return found
        old = self._old.get
        return [value or old(key) for key, value in zip(keys, found, strict=True)]
