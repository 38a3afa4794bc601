"""Models the time and memory that data costs a simulated member.

A run is small, so its machines are slow: a hundred kilobytes stand for the gigabytes of a real
store. The trade-off: bytes alone count, not the number of keys.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from kvstore.server.storage.backend.contract import TABLES

if TYPE_CHECKING:
    from kvstore.testing.simulation.machines.node import Node

MIN_PAUSE_S: Final = 0.0005
"""The shortest pause of a process. Shorter work accumulates until it adds up to this."""


class Machine:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._config = node.around
        self._unbilled_s = 0.0

    # Time.

    def handle(self, size: int) -> None:
        """Keep the process busy for as long as it takes to apply or to answer `size` bytes."""
        if self._config.handled_bytes_per_s == math.inf:
            return
        self._unbilled_s += size / self._config.handled_bytes_per_s
        if self._unbilled_s >= MIN_PAUSE_S:
            process = self._node.process
            process.paused_until = max(process.paused_until, self._node.loop.now) + self._unbilled_s
            self._unbilled_s = 0.0

    def copy_s(self) -> float:
        """Return the seconds that it takes to copy the whole backend."""
        if self._config.copied_bytes_per_s == math.inf:
            return 0.0
        backend = self._node.backend
        pairs = (pair for table in TABLES for pair in backend.scan(table, b"", None))
        return sum(len(key) + len(value) for key, value in pairs) / self._config.copied_bytes_per_s

    def thread_s(self) -> float:
        """Return the mean duration of the backend thread's next job, a commit or a copy."""
        written_s = self._node.backend.uncommitted_bytes / self._config.handled_bytes_per_s
        copying = self._node.parts.defragmenter.running
        return self._node.commit_s + written_s + (self.copy_s() if copying else 0.0)

    # Memory.

    def buffered_bytes(self) -> int:
        """Return the size of uncommitted writes, and of unsent messages, events and responses."""
        node = self._node
        streams = node.network.streams
        messages = streams.waiting_bytes(node) if streams is not None else 0
        events = sum(stream.queued_bytes for stream in node.hub.streams)
        responses = sum(exchange.unread_bytes for exchange in node.calls)
        responses += sum(c.socket.waiting_bytes for c in node.connections if c.socket is not None)
        return node.backend.uncommitted_bytes + messages + events + responses

    def held_bytes(self) -> int:
        """Return the size of the in-memory Raft log plus `buffered_bytes`."""
        log = self._node.member.raft.log
        return log.bytes_after(log.snapshot_index) + self.buffered_bytes()
