"""A queue with one lane per client, so that a busy client mostly delays its own requests."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

QUEUED_BYTES: Final = 256 << 20
"""Memory for the requests in all lanes. Beyond it, only clients with an empty lane may join."""

CALL_BYTES: Final = 2048
"""Estimated memory of a waiting call, not counting its request."""


class Lanes[Item]:
    """A fair queue: round-robin between the clients' lanes, and FIFO within a lane.

    Attributes:
        clients: the lanes that are not empty: item -> bytes, by `Call.client`, the next one first.
    """

    def __init__(self) -> None:
        self.clients: OrderedDict[str, OrderedDict[Item, int]] = OrderedDict()
        self._bytes = 0

    def has_capacity(self, client: str, request_bytes: int) -> bool:
        return (
            self._bytes + request_bytes + CALL_BYTES <= QUEUED_BYTES or client not in self.clients
        )

    def add(self, client: str, item: Item, request_bytes: int) -> None:
        size = request_bytes + CALL_BYTES
        lane = self.clients.get(client)
        if lane is None:
            self.clients[client] = OrderedDict({item: size})
        else:
            lane[item] = size
        self._bytes += size

    def discard(self, client: str, item: Item) -> None:
        lane = self.clients.get(client)
        if lane is None or item not in lane:
            return
        self._bytes -= lane[item]
        if len(lane) == 1:  # a lane is never empty, even if a failure interrupts this
            del self.clients[client]
        else:
            del lane[item]

    def advance(self, ready: Callable[[Item], bool]) -> bool:
        """Rotate to the next lane whose first item is ready. Returns False if there is none."""
        clients = self.clients
        for _ in range(len(clients)):
            client = next(iter(clients))
            if ready(next(iter(clients[client]))):
                return True
            clients.move_to_end(client)
        return False

    def first(self) -> Item:
        """Return the item that `pop` would. The queue must not be empty."""
        return next(iter(next(iter(self.clients.values()))))

    def pop(self) -> Item:
        """Remove and return the first item of the next lane. The queue must not be empty."""
        client, lane = self.clients.popitem(last=False)
        item, size = lane.popitem(last=False)
        self._bytes -= size
        if lane:
            self.clients[client] = lane
        return item
