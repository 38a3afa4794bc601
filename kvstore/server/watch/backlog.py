"""Collects the history of an unsynced watcher, so that a short backlog is one response (WCH-23).

History is read in slices, and a few events can lie many slices apart. etcd sends up to 1,000
revisions in one response, so its clients seldom see a backlog in parts.

The trade-off: the first event waits until the last one is read.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvstore.server.watch.history import Response

BACKLOG_REVISIONS = 1000
"""Most revisions in one response, as in etcd."""

BACKLOG_BYTES = (4 << 20) - 128
"""Most bytes of events in a response with several revisions. With its header and watch_id, it fits
into the 4 MiB that gRPC clients accept by default."""

BACKLOG_EVENTS = 32_000
"""Most events that are collected from several slices. Sending a response takes a step for each."""


@dataclass(slots=True)
class Backlog:
    """The events that have been read for one watcher, but are not queued yet."""

    due_at: int
    """The store's revision when the first event was read. The backlog is sent once history is read
    up to there, so that later writes cannot delay it."""
    slices: list[list[bytes]] = field(default_factory=list)
    """The encoded events of each slice. The watchers of a cohort share these lists."""
    last: int = 0
    """The revision of the last event."""
    revisions: int = 0
    events: int = 0
    size: int = 0

    def has_room_for(self, response: Response) -> bool:
        return (
            self.revisions + response.revisions <= BACKLOG_REVISIONS
            and self.events + response.events <= BACKLOG_EVENTS
            and self.size + response.size <= BACKLOG_BYTES
        )

    def add(self, response: Response) -> None:
        self.slices.append(response.fields)
        self.last = response.last
        self.revisions += response.revisions
        self.events += response.events
        self.size += response.size
