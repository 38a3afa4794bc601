"""The claim that the member list records for each id (`server.identity`), and its JSON form."""

from __future__ import annotations

from typing import Any, NamedTuple


class Claim(NamedTuple):
    """One start of a data directory. The log records the latest of each member.

    A directory takes the next number only once the last one is in its log. So of two copies, only
    one can get a number, and the other one is recognised from then on.
    """

    number: int
    token: int
    """Random."""

    def is_superseded_by(self, recorded: Claim | None) -> bool:
        """Return whether the recorded claim is that of another directory."""
        return recorded is not None and recorded != self and recorded.number >= self.number


def claim_of(found: Any) -> Claim:
    """Return the claim in a JSON value. Raises ValueError, TypeError."""
    return Claim(*pair_of(found))


def pair_of(found: Any) -> tuple[int, int]:
    first, second = found
    return number_of(first), number_of(second)


def number_of(found: Any) -> int:
    if type(found) is not int or not 0 <= found < 1 << 64:
        raise ValueError(f"{found!r:.40} is not in 0..2**64-1")
    return found
