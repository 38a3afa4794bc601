"""The keys that a user may read, or write: permissions merged into disjoint intervals (AUT-23).

A request may span the permissions of several roles as long as there is no gap between them. The
intervals are kept as one ascending list of bounds:

    [b, d) and [c, f) and [x, ...)    ->    [b"b", b"f", b"x"]

A key is covered if an odd number of bounds is not above it. So one bisection answers for any number
of permissions. The trade-off: a change of a permission builds the list again.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import Final

FROM_KEY: Final = b"\0"
"""The range_end that means: all keys from `key` on."""


class Ranges:
    __slots__ = ("_bounds",)

    def __init__(self, intervals: Iterable[tuple[bytes, bytes]]) -> None:
        """Merge (key, range_end) pairs, written as in requests: see `covers`.

        Empty intervals are ignored. Only snapshots of old versions of etcd have any.
        """
        bounds: list[bytes] = []
        for start, range_end in sorted(intervals):
            end = range_end or start + b"\0"
            if end <= start and range_end != FROM_KEY:
                continue
            if bounds and start <= bounds[-1]:
                end = max(end, bounds.pop())
            else:
                bounds.append(start)
            if range_end == FROM_KEY:
                break  # this unbounded interval contains all later ones
            bounds.append(end)
        self._bounds = bounds

    def first_gap(self, key: bytes) -> bytes | None:
        """Return the lowest key from `key` on that is not in the set, or None if there is none."""
        bounds = self._bounds
        position = bisect_right(bounds, key)
        if not position & 1:
            return key
        return bounds[position] if position < len(bounds) else None

    def covers(self, key: bytes, end: bytes = b"") -> bool:
        """Return whether all keys of a request are in the set.

        Args:
            end: range_end: empty for `key` alone, `FROM_KEY` for all keys from `key` on. If it is
                not above `key`, the request concerns no key, and only `key` counts. (etcd mostly
                does the same; there it depends on the shape of a tree.)
        """
        bounds = self._bounds
        position = bisect_right(bounds, key)
        if not position & 1:
            return False
        return not end or position == len(bounds) or (end != FROM_KEY and end <= bounds[position])


def cover_together(sets: Sequence[Ranges], key: bytes, end: bytes | None) -> bool:
    """Return whether each key of [key, end) is in one of the sets, without merging them.

    An `end` of None means no upper bound.
    """
    while end is None or key < end:
        start = key
        for each in sets:
            if (gap := each.first_gap(key)) is None:
                return True
            key = gap
        if key == start:
            return False
    return True
