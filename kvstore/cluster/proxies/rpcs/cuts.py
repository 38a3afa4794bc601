"""Ends watch streams as a stopping member does, and optionally those that clients reopen."""

import asyncio
from collections import Counter

from kvstore.cluster.proxies.rpcs.call import Shared
from kvstore.cluster.proxies.rpcs.rules import Rule, touches
from kvstore.cluster.proxies.rpcs.watches import Watch


class WatchCut:
    """One cut-watch fault. Except for its counters, it belongs to the proxy's event loop.

    Attributes:
        found: the watches that were open when it began.
    """

    def __init__(self, shared: Shared, prefix: bytes, delay_s: float, again: int) -> None:
        self._shared = shared
        self._prefix = prefix
        self._extra_cuts = again
        self._rule = Rule("cut-watch", frozenset({"Watch"}), prefix, None, 1.0, 0, error="stopped")
        self._rule.quota = self._quota = Counter[str]()
        self._silenced = self._watches()
        self.found = len(self._silenced)
        self._timer: asyncio.TimerHandle | None = None
        self._pending = bool(self.found)
        shared.rules.append(self._rule)
        if self.found and delay_s:
            for watch in self._silenced:
                watch.stream.silence(watch, self, self._rule.name)
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._cut)
        else:
            self._cut()

    @property
    def hits(self) -> int:
        """The number of streams that the fault has ended."""
        return self._rule.hits

    @property
    def active(self) -> bool:
        """Whether the fault may still end more streams."""
        return self._pending or any(list(self._quota.values()))

    def _watches(self) -> list[Watch]:
        watches = (watch for stream in self._shared.watch_streams for watch in stream.watches())
        return [watch for watch in watches if touches([watch.range], self._prefix)]

    def _cut(self) -> None:
        for stream in dict.fromkeys(watch.stream for watch in self._watches()):
            if (call := self._shared.watch_streams[stream]).cut(self._rule):
                self._rule.hits += 1
                self._quota[call.caller] += self._extra_cuts
        self._resume()

    def _resume(self) -> None:
        self._pending = False
        while self._silenced:
            watch = self._silenced.pop()
            watch.stream.resume(watch, self)

    def stop(self) -> None:
        """End no more streams, and deliver what is held back."""
        if self._timer is not None:
            self._timer.cancel()
        self._shared.rules.remove(self._rule)
        self._resume()
