"""The bytes of all requests that have begun to arrive and are not complete.

A client may have any number of them, and a window of its own for each. Nobody can tell which will
ever end. So all connections of a port share one budget. If it is used up, the connection that holds
most gives up its newest request. The client hears that nobody has looked at it (REFUSED_STREAM, RFC
9113, section 8.7), so it is safe to retry. gRPC libraries do not always do that by themselves.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvstore.http2.connection import Connection

UNFINISHED_BYTES: Final = 256 << 20
"""Default of `Unfinished.most`."""


class Unfinished:
    """See above.

    Attributes:
        most: bytes that may be held.
        held: bytes that are held.
        refused: number of requests that were given up.
    """

    __slots__ = ("_held_by", "held", "most", "refused")

    def __init__(self, most: int = UNFINISHED_BYTES) -> None:
        self.most = most
        self.held = 0
        self.refused = 0
        self._held_by: dict[Connection, int] = {}

    def add(self, connection: Connection, size: int) -> None:
        """Note that a connection holds so many more bytes; fewer if `size` is negative."""
        self.held += size
        held_by = self._held_by
        held = held_by.get(connection, 0) + size
        if held:
            held_by[connection] = held
        else:
            held_by.pop(connection, None)
        while self.held > self.most:
            self.refused += 1
            max(held_by, key=held_by.__getitem__).refuse_newest()

    def drop(self, connection: Connection) -> None:
        """Forget a connection that has ended."""
        self.held -= self._held_by.pop(connection, 0)
