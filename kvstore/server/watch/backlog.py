"""Collects the history of an unsynced watcher, so that a short backlog is one response (WCH-23).

History is read in slices, and a few events can lie many slices apart. etcd sends up to 1,000
revisions in one response, so its clients seldom see a backlog in parts.

The trade-off: the first event waits until the last one is read.
"""

from __future__ import annotations

from array import array
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvstore.server.unsent import UnsentBudget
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
    """The events that have been read for one watcher, but are not queued yet.

    It holds its first responses as far as the budget allows, and only the revisions of the others.
    """

    budget: UnsentBudget
    due_at: int
    """The store's revision when the first event was read. The backlog is sent once history is read
    up to there, so that later writes cannot delay it."""
    held: list[Response] = field(default_factory=list)
    """The watchers of a cohort share these responses."""
    fresh: list[Response] = field(default_factory=list)
    """The responses since the last `settle`, which the budget does not count yet."""
    stored: array[int] | None = None
    """The revisions after `held`, as distances from `first_stored`, which halves their size."""
    first_stored: int = 0
    last: int = 0
    """The revision of the last event."""
    revisions: int = 0
    events: int = 0
    size: int = 0

    def has_room_for(self, response: Response) -> bool:
        return (
            self.revisions + len(response.revisions) <= BACKLOG_REVISIONS
            and self.events + response.events <= BACKLOG_EVENTS
            and self.size + response.size <= BACKLOG_BYTES
        )

    def add(self, response: Response) -> None:
        self.fresh.append(response)
        self.last = response.last
        self.revisions += len(response.revisions)
        self.events += response.events
        self.size += response.size

    def fields(self) -> list[bytes]:
        """Return all encoded events. No revision may be `stored`."""
        fields: list[bytes] = []
        for response in self.held + self.fresh:
            fields += response.fields
        return fields

    def settle(self) -> None:
        """Hold the fresh responses, or reduce them to their revisions, before they must wait."""
        for response in self.fresh:
            if self.stored is None:
                if self.budget.hold(response):
                    self.held.append(response)
                    continue
                self.stored = array("I")
                self.first_stored = response.first
            self.stored.extend([each - self.first_stored for each in response.revisions])
        self.fresh.clear()

    def stored_revision(self, position: int) -> int:
        """Return a stored revision, or 0 beyond the last."""
        if self.stored is None or position >= len(self.stored):
            return 0
        return self.first_stored + self.stored[position]

    def release_first(self) -> None:
        self.budget.release(self.held.pop(0))

    def release(self) -> None:
        while self.held:
            self.budget.release(self.held.pop())
