"""A queue with one lane per client, so that a busy client mostly delays its own requests."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

Item = TypeVar("Item")

QUEUED_BYTES: Final = 256 << 20
"""Memory for the requests in all lanes. Beyond it, only clients with an empty lane may join."""

CALL_BYTES: Final = 2048
"""Estimated memory of a waiting call, not counting its request."""


class Lanes(Generic[Item]):
    """Items leave one from each lane in turn, and within a lane in the order of their arrival.

    Attributes:
        clients: the lanes that are not empty: (item, bytes), by `Call.client`.
    """

    def __init__(self) -> None:
        self.clients: dict[str, deque[tuple[Item, int]]] = {}
        self._order: deque[str] = deque()
        self._bytes = 0

    def has_room(self, client: str, request_bytes: int) -> bool:
        """Return whether a client may queue another item."""
        return (
            self._bytes + request_bytes + CALL_BYTES <= QUEUED_BYTES or client not in self.clients
        )

    def add(self, client: str, item: Item, request_bytes: int) -> None:
        """Queue an item."""
        size = request_bytes + CALL_BYTES
        lane = self.clients.get(client)
        if lane is None:
            lane = self.clients[client] = deque()
            self._order.append(client)
        lane.append((item, size))
        self._bytes += size

    def advance(self, ready: Callable[[Item], bool]) -> bool:
        """Give the turn to the next lane whose first item is ready. Returns False if none is."""
        for _ in self.clients:
            if ready(self.clients[self._order[0]][0][0]):
                return True
            self._order.rotate(-1)
        return False

    def pop(self) -> Item:
        """Remove and return the item whose turn it is. There must be one."""
        client = self._order.popleft()
        lane = self.clients[client]
        item, size = lane.popleft()
        self._bytes -= size
        if lane:
            self._order.append(client)
        else:
            del self.clients[client]
        return item
