"""The claim that the member list records for each id (`server.identity`), and its JSON form."""

from __future__ import annotations

from typing import Any, NamedTuple


class DirectoryIncarnation(NamedTuple):
    """One start of a data directory. The log records the latest of each member.

    A directory takes the next number only once the last one is in its log. So of two copies, only
    one can get a number, and the other one is recognised from then on.
    """

    number: int
    nonce: int
    """Random."""

    def is_superseded_by(self, recorded: DirectoryIncarnation | None) -> bool:
        """Return whether the recorded claim is that of another directory."""
        return recorded is not None and recorded != self and recorded.number >= self.number


def parse_dir_incarnation(value: Any) -> DirectoryIncarnation:
    """Return the claim in a JSON value. Raises ValueError, TypeError."""
    return DirectoryIncarnation(*parse_pair(value))


def parse_pair(value: Any) -> tuple[int, int]:
    first, second = value
    return parse_uint64(first), parse_uint64(second)


def parse_uint64(value: Any) -> int:
    if type(value) is not int or not 0 <= value < 1 << 64:
        raise ValueError(f"{value!r:.40} is not in 0..2**64-1")
    return value
