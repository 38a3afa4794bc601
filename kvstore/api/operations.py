"""The compares, reads and writes of a request, with their results. Values are shortened."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum, auto
from typing import Final, NamedTuple

_AFTER_ALL_KEYS: Final = b"\xff" * 4096


class Span(NamedTuple):
    """A key and a range_end, as in etcd's requests."""

    key: bytes
    end: bytes = b""

    @property
    def limit(self) -> bytes:
        """The first key after the range."""
        return _AFTER_ALL_KEYS if self.end == b"\0" else self.end or self.key + b"\0"

    def covers(self, key: bytes) -> bool:
        return self.key <= key < self.limit

    def overlaps(self, other: Span) -> bool:
        return self.key < other.limit and other.key < self.limit


class Pair(NamedTuple):
    """A key that a read has returned. `value` is shortened and quoted."""

    key: bytes
    value: str
    revision: int


class Compare(NamedTuple):
    """A condition of a Txn: `target` is version, create, mod, value or lease."""

    span: Span
    target: str
    operator: str
    value: str


class Action(StrEnum):
    GET = auto()
    COUNT = auto()
    PUT = auto()
    DELETE = auto()
    ACQUIRE = auto()
    """Wait for a lock, or campaign, through the server's service."""
    COMPACT = auto()


READS: Final = frozenset({Action.GET, Action.COUNT})
"""A request with no other action is a read, whichever RPC carries it."""


@dataclass(slots=True)
class Operation:
    """A request on keys, alone or in a Txn, with its result.

    Attributes:
        revision: the past revision that a read asks for, or the target of a compaction.
        count: the keys that it found or deleted; None without a response.
        partial: the response has left out matching keys, for a limit or because it only counts.
    """

    action: Action
    key: bytes
    end: bytes = b""
    value: str = ""
    lease: int = 0
    revision: int = 0
    count: int | None = None
    pairs: Sequence[Pair] = ()
    partial: bool = False

    @property
    def span(self) -> Span:
        return Span(self.key, self.end)


@dataclass(slots=True)
class Txn:
    """A transaction. `succeeded` is None without a response."""

    compares: Sequence[Compare] = ()
    then: Sequence[Operation | Txn] = ()
    otherwise: Sequence[Operation | Txn] = ()
    succeeded: bool | None = None

    def parts(self, *, all_branches: bool) -> Iterator[Operation | Txn]:
        """Yield this Txn and the parts of the branch that ran, or of both if that is unknown."""
        yield self
        for branch, taken in ((self.then, True), (self.otherwise, False)):
            for part in branch if all_branches or self.succeeded in (taken, None) else ():
                if isinstance(part, Txn):
                    yield from part.parts(all_branches=all_branches)
                else:
                    yield part


def actions_of(request: Operation | Txn | None) -> set[Action]:
    """Return the actions in all branches of a request."""
    parts = request.parts(all_branches=True) if isinstance(request, Txn) else [request]
    return {part.action for part in parts if isinstance(part, Operation)}
