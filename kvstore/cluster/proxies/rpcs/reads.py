"""Decides what a read is, for faults and checks alike.

A read is a Range, a RangeStream, or a Txn without a write in any branch. Faults select it by one
name, and the recording has the same `Operation` for it, whichever of the three carries it.
"""

from typing import Any, Final

from kvstore.api import summaries
from kvstore.api.operations import READS, Action, Operation, actions_of

STREAMED: Final = "RangeStream"
READ: Final = "Read"
COUNT: Final = "Count"
"""A read that fetches no value. Clients send one to learn the revision."""


def names(method: str, request: Any) -> tuple[str, ...]:
    """Return the names by which a fault selects a request. The last is the most specific."""
    if method not in ("Range", STREAMED, "Txn"):
        return (method,)
    methods = (method, "Range") if method == STREAMED else (method,)  # both send a RangeRequest
    actions = actions_of(summaries.of_request(request))
    if not actions <= READS:
        return methods
    return (*methods, READ, COUNT) if actions == {Action.COUNT} else (*methods, READ)


class StreamedResponse:
    """Fills in a read's result from the parts of a RangeStream, and keeps none of them.

    Attributes:
        revision: the header's revision, or 0 until the part with the header arrives.
    """

    def __init__(self, read: Operation) -> None:
        self._read = read
        self._keys = 0
        self._count = 0
        self.revision = 0

    def add(self, part: Any) -> None:
        """Add the next RangeResponse of the stream to the result."""
        read = self._read
        self._keys += len(part.kvs)
        self._count = part.count or self._count
        self.revision = part.header.revision or self.revision
        read.pairs = (*read.pairs, *summaries.pairs(part.kvs))[: summaries.MAX_PAIRS]
        read.count = max(self._count, self._keys)
        read.partial = not self.revision or read.count > self._keys
