"""Keeps timed faults away from a copy that is starting.

Many services exit if a call fails during their start, and leave the rest to their supervisor. A
copy is ready once ``--ready`` succeeds, or else once it has stopped making new kinds of calls.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

from kvstore.cluster.recording.calls import Call
from kvstore.testing.chaos.copies import Copy
from kvstore.text.key_shapes import key_shape

IDLE_S: Final = 1.0
"""How long a copy must make no new kind of call for its startup to count as finished."""
LONGEST_S: Final = 10.0
"""The longest wait for a startup, since a program with ever new keys never looks finished."""
_DEPTH: Final = 2
"""How many leading path components of a key determine the kind of a call."""
_POLL_S: Final = 0.05
_PROBE_AGAIN_S: Final = 0.3


class Readiness:
    def __init__(
        self,
        calls_of: Callable[[str, int], Sequence[Call]],
        probes: dict[Copy, Copy],
        timeout_s: float,
        over: asyncio.Event,
        *,
        is_service: bool,
    ) -> None:
        """`calls_of(name, since)` returns a copy's calls. `probes` are the --ready commands."""
        self._is_service = is_service
        self._calls_of = calls_of
        self._probes = probes
        self._timeout_s = timeout_s
        self._over = over
        self._starting: dict[Copy, int] = {}
        """The number of exits that each starting copy had before this start."""

    def expect(self, copy: Copy) -> None:
        self._starting[copy] = len(copy.exits)

    async def wait(self) -> Copy | None:
        """Wait until each starting copy is ready or has exited. Return any probe that timed out."""
        starts, self._starting = self._starting, {}
        wait = self._probe if self._probes else self._settle
        results = await asyncio.gather(*(wait(copy, exits) for copy, exits in starts.items()))
        return next(filter(None, results), None)

    @property
    def is_awaited(self) -> bool:
        """Whether `wait` has something to wait for."""
        return bool(self._starting)

    def _is_starting(self, copy: Copy, exits: int) -> bool:
        return len(copy.exits) == exits and not self._over.is_set()

    async def _probe(self, copy: Copy, exits: int) -> Copy | None:
        probe = self._probes[copy]

        async def until_it_succeeds() -> None:
            while await probe.run():
                await asyncio.sleep(_PROBE_AGAIN_S)

        end = time.monotonic() + self._timeout_s
        tries = asyncio.create_task(until_it_succeeds())
        try:
            while self._is_starting(copy, exits) and not tries.done():
                if time.monotonic() > end:
                    self._starting.setdefault(copy, exits)  # after a fault, it may yet succeed
                    return probe
                await asyncio.sleep(_POLL_S)
        finally:
            tries.cancel()
            await asyncio.wait([tries])
            await probe.stop()
        return None if tries.cancelled() else tries.result()

    async def _settle(self, copy: Copy, exits: int) -> None:
        since = copy.exits[exits - 1].time if exits else 0
        kinds = set[tuple[str, bytes]]()
        hit_at = 0
        idle_at = latest = time.monotonic() + LONGEST_S
        while self._is_starting(copy, exits) and time.monotonic() < min(idle_at, latest):
            for call in self._calls_of(copy.name, since):
                # A service may give up until it is ready, however long an aimed fault delays that.
                if self._is_service and call.hits and call.hits[-1].time > hit_at:
                    hit_at = call.hits[-1].time
                    idle_at = time.monotonic() + IDLE_S
                    latest = max(latest, idle_at)
                if new := _kinds(call) - kinds:
                    kinds |= new
                    idle_at = time.monotonic() + IDLE_S
            await asyncio.sleep(_POLL_S)


def _kinds(call: Call) -> set[tuple[str, bytes]]:
    keys = [watch.span.key for watch in call.watches] or [call.key]
    folders = (key.lstrip(b"/").split(b"/")[:-1][:_DEPTH] for key in keys)
    return {(call.method, key_shape(b"/".join(each))) for each in folders}
