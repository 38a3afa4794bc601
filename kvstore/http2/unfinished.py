"""Memory for the requests of all connections that have begun to arrive and are not complete.

A stream's first window is small. A longer request waits until it is *admitted*, and then gets a
window for all of its bytes. So every admitted request can complete, however its client interleaves
them. Connections take turns, and nothing is admitted while the application has a backlog. A
connection that does not send what was admitted stops counting against the others, and comes last.

First windows add up too, so they shrink while memory is `crowded`. Clients that exceed the budget
all the same are refused: the connection that holds most gives up its newest request. The client
hears that nobody has looked at it (REFUSED_STREAM, RFC 9113, section 8.7), so it is safe to retry.

The trade-off: a long request costs one more round trip.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvstore.http2.connection import Connection

UNFINISHED_BYTES: Final = 256 << 20
"""Default of `Unfinished.most`."""

ADMITTED_BYTES: Final = 32 << 20
"""Bytes of admitted requests and of the backlog at which further requests wait. A slow disk must
write this much well within the request timeout."""

ADMITTED_BYTES_OF_A_CONNECTION: Final = 8 << 20
"""The same for the admitted requests of one connection."""

CROWDED_BYTES: Final = 64 << 20
"""Bytes held here and in the backlog above which first windows shrink."""

LOOK_S: Final = 0.01
"""Time between two looks at the backlog while requests wait, seconds."""

STALL_LOOKS: Final = 25
STALL_BYTES: Final = 16_384
"""A connection is stalled if it sends fewer bytes during so many looks."""


@dataclass(slots=True)
class _Share:
    """The bytes that one connection holds and waits for."""

    held: int = 0
    admitted: int = 0
    arrived: int = 0
    """Since the last search for stalled connections."""
    stalled: bool = False
    waiting: OrderedDict[int, int] = field(default_factory=OrderedDict)
    """Stream -> size of its request."""


class Unfinished:
    """See above.

    Attributes:
        most: bytes that may be held.
        held: bytes that are held.
        refused: number of requests that were given up.
        backlog: returns the bytes of complete requests that the application still works on.
    """

    def __init__(
        self,
        most: int = UNFINISHED_BYTES,
        later: Callable[[float, Callable[[], None]], object] = lambda seconds, call: None,
    ) -> None:
        """Args:
        later: calls a function after some seconds.
        """
        self.most = most
        self.held = 0
        self.refused = 0
        self.backlog: Callable[[], int] = lambda: 0
        self._later = later
        self._shares: dict[Connection, _Share] = {}
        self._turns: OrderedDict[Connection, None] = OrderedDict()
        """Connections with a request that waits for others, the next one first."""
        self._stalled_turns: OrderedDict[Connection, None] = OrderedDict()
        """Those of them that are stalled. They come last."""
        self._admitted = 0
        """Bytes admitted on the connections that are not stalled."""
        self._looks = 0
        self._looking = False

    @property
    def crowded(self) -> bool:
        """Whether first windows should be narrow."""
        return self.held + self.backlog() > CROWDED_BYTES

    def add(self, connection: Connection, size: int) -> None:
        """Note that a connection holds so many more bytes."""
        shares = self._shares
        share = shares.get(connection) or shares.setdefault(connection, _Share())
        share.held += size
        share.arrived += size
        self.held += size
        while self.held > self.most:
            self.refused += 1
            max(shares, key=lambda other: shares[other].held).refuse_newest()

    def ask(self, connection: Connection, number: int, size: int) -> None:
        """Call `Connection.admit` in the turn of a request that is held, of `size` bytes in all."""
        self._shares[connection].waiting[number] = size
        self._line_up(connection)
        self._admit()

    def waits(self, connection: Connection, number: int) -> bool:
        """Return whether a request has asked and is not admitted yet."""
        return connection in self._shares and number in self._shares[connection].waiting

    def release(self, connection: Connection, number: int, held: int, asked: int) -> None:
        """Forget a request that is complete or given up, with the bytes of `add` and `ask`."""
        share = self._shares[connection]
        share.held -= held
        self.held -= held
        if share.waiting.pop(number, None) is None:
            share.admitted -= asked
            self._admitted -= 0 if share.stalled else asked
        self._line_up(connection)
        if not share.held:
            del self._shares[connection]
        self._admit()

    def drop(self, connection: Connection) -> None:
        """Forget a connection that has ended."""
        share = self._shares.pop(connection, None)
        if share is not None:
            self.held -= share.held
            self._admitted -= 0 if share.stalled else share.admitted
            self._turns.pop(connection, None)
            self._stalled_turns.pop(connection, None)

    def _line_up(self, connection: Connection) -> None:
        share = self._shares[connection]
        waits = share.waiting and share.admitted < ADMITTED_BYTES_OF_A_CONNECTION
        for turns, stalled in ((self._turns, False), (self._stalled_turns, True)):
            if waits and share.stalled == stalled:
                turns[connection] = None
            else:
                turns.pop(connection, None)

    def _admit(self) -> None:
        while turns := self._turns or self._stalled_turns:
            if self._admitted + self.backlog() >= ADMITTED_BYTES:
                break
            connection, _ = turns.popitem(last=False)
            share = self._shares[connection]
            number, size = share.waiting.popitem(last=False)
            self._admitted += size + (share.admitted if share.stalled else 0)
            share.admitted += size
            share.stalled = False
            share.arrived += STALL_BYTES  # it has not had time to send yet
            connection.admit(number)
            self._line_up(connection)
        if turns and not self._looking:
            self._looking = True
            self._later(LOOK_S, self._look)

    def _look(self) -> None:
        self._looking = False
        self._looks += 1
        if self._looks % STALL_LOOKS == 0:
            self._admitted = 0
            for connection, share in self._shares.items():
                share.stalled = share.admitted > 0 and share.arrived < STALL_BYTES
                share.arrived = 0
                self._admitted += 0 if share.stalled else share.admitted
                self._line_up(connection)
        self._admit()
