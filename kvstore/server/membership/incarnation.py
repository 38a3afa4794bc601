"""The directory incarnation that the member list records for each id, and its JSON form."""

from typing import Any, NamedTuple


class DirectoryIncarnation(NamedTuple):
    """One start of a data directory. The log records each member's latest (`server.identity`).

    A directory takes the next number only once its current number is in its log. So if a directory
    is cloned, only one of the two can record the next number, which fences off the other.
    """

    number: int
    nonce: int

    def is_superseded_by(self, recorded: DirectoryIncarnation | None) -> bool:
        """Return whether the recorded incarnation shows that another directory has taken over."""
        return recorded is not None and recorded != self and recorded.number >= self.number


def parse_dir_incarnation(value: Any) -> DirectoryIncarnation:
    """Parse a JSON value. Raises ValueError, TypeError."""
    return DirectoryIncarnation(*parse_pair(value))


def parse_pair(value: Any) -> tuple[int, int]:
    first, second = value
    return parse_uint64(first), parse_uint64(second)


def parse_uint64(value: Any) -> int:
    if type(value) is not int or not 0 <= value < 1 << 64:
        raise ValueError(f"{value!r:.40} is not in 0..2**64-1")
    return value
