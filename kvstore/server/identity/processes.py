"""Which process speaks for each member id. A command that was copied makes two of them."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Final

from kvstore.server.peer.stats import Stats

SILENT_S: Final = 3.0
"""Silence after which a connected process no longer keeps a successor out. It probes each second,
and its machine may have gone without closing anything."""
HEAD_START_S: Final = 3.0
"""Time for which a process at a member's listed URL is preferred to one that only dials in."""


class Processes:
    """The processes that have introduced themselves to this member, by their random tokens."""

    def __init__(self, stats: Stats, clock: Callable[[], float]) -> None:
        self._stats = stats
        self._clock = clock
        self._heard: dict[int, tuple[int, float]] = {}
        """Member id -> bytes received from it, and when that number last grew."""
        self._listed: dict[int, tuple[int, float]] = {}
        """Member id -> the process that last answered at its listed URL, and when."""
        self._unlisted: dict[int, tuple[int, float]] = {}
        """Member id -> the last other process, and when it was first seen."""

    def see(self, peer: int, process: int, listed: bool) -> bool:
        """Note an introduction. Return whether it is the first of a process that has dialed in."""
        if listed:
            self._listed[peer] = process, self._clock()
            return False
        if self.is_at_listed_url(peer, process) or self._unlisted.get(peer, (0,))[0] == process:
            return False
        self._unlisted[peer] = process, self._clock()
        return True

    def is_at_listed_url(self, peer: int, process: int) -> bool:
        return self._listed.get(peer, (0,))[0] == process

    def is_preferred(self, peer: int, process: int) -> bool:
        """Return whether a process is at the listed URL, or nobody has been there for a while."""
        if self.is_at_listed_url(peer, process):
            return True
        other, since = self._unlisted.get(peer, (0, 0.0))
        _, listed_at = self._listed.get(peer, (0, since))
        return other == process and self._clock() >= max(since, listed_at) + HEAD_START_S

    def accept(self, peer: int, process: int) -> bool:
        """Let a process speak for a member. Return whether it succeeds another one."""
        before = self._stats.processes.get(peer, process)
        self._stats.processes[peer] = process
        self._stats.ended.discard(peer)
        self._heard[peer] = self._stats.received[peer], self._clock()
        return before != process

    def living(self, peer: int) -> int:
        """Return the process that is connected for a member and not silent, or 0."""
        if peer not in self._stats.connected or peer not in self._heard:
            return 0
        received, at = self._heard[peer]
        heard = received != self._stats.received[peer] or self._clock() < at + SILENT_S
        return self._stats.processes.get(peer, 0) if heard else 0

    def may_be_running(self, peer: int) -> int:
        """Return the process that was accepted last, or 0 if it is known to have ended."""
        return 0 if peer in self._stats.ended else self._stats.processes.get(peer, 0)

    def tick(self) -> None:
        """Note which processes have sent something."""
        stats, now = self._stats, self._clock()
        for peer, (received, _) in list(self._heard.items()):
            if peer not in stats.processes:
                del self._heard[peer]
            elif stats.received[peer] != received:
                self._heard[peer] = stats.received[peer], now

    def forget_all_but(self, members: Container[int]) -> None:
        """Drop silent processes of ids that are neither listed nor connected."""
        stats, now = self._stats, self._clock()
        for peer, (_, at) in list(self._heard.items()):
            if peer not in members and peer not in stats.connected and now >= at + SILENT_S:
                for table in (self._heard, self._listed, self._unlisted, stats.processes):
                    table.pop(peer, None)
                stats.ended.discard(peer)
