"""Lets the events of concurrent writers gather while many watchers wait for them.

The member and its clients pay for each response, and hardly for an event in it. So after a fan-out
to many watchers, the next one waits for about as long as the clients need to read the last. Events
never wait if watchers are few, if writes come one after the other, or after a pause in writing.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvstore.server.mvcc.steps import Steps
from kvstore.server.watch.hub import WatchHub

RESPONSE_S: Final = 0.00005
"""Wait for each response of the last fan-out."""
SHORTEST_S: Final = 0.001
LONGEST_S: Final = 0.025


class Pacer:
    """Decides when the events that a hub has noted are fanned out."""

    def __init__(
        self,
        hub: WatchHub,
        now: Callable[[], float],
        later: Callable[[float, Callable[[], None]], object],
        resume: Callable[[], None],
    ) -> None:
        """Args:
        later: calls a function after some seconds.
        resume: has `fan_out` called again.
        """
        self._hub = hub
        self._now = now
        self._later = later
        self._resume = resume
        self._next_fan_out_at = 0.0
        self._timer_set = False

    def fan_out(self) -> Steps[None]:
        """Do `WatchHub.fan_out`, unless the events should wait."""
        hub = self._hub
        if hub.may_wait and (wait_s := self._next_fan_out_at - self._now()) >= SHORTEST_S:
            if not self._timer_set:
                self._timer_set = True
                self._later(wait_s, self._on_timer)
        elif responses := (yield from hub.fan_out()):
            self._next_fan_out_at = self._now() + min(responses * RESPONSE_S, LONGEST_S)

    def _on_timer(self) -> None:
        self._timer_set = False
        self._resume()
