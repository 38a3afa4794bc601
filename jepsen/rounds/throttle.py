"""Slows the clients down while this process lacks CPU time.

The proxies between the members run in the same process as the clients. If the clients used up its
share of a busy machine, every link would lag by seconds, and a correct server would seem stuck.
"""

import asyncio
from typing import Final

TICK_S: Final = 0.1
MAX_LAG_S: Final = 0.15
"""How late a timer may fire before the clients slow down; well below the election timeout."""
MAX_FACTOR: Final = 16.0
_RECOVERY: Final = 0.95
"""Each punctual tick multiplies the factor by this, so it halves in about 1.4 s."""


class Throttle:
    """Measures the event loop's lag.

    Attributes:
        factor: how many times longer than planned the clients must pause between operations.
    """

    def __init__(self) -> None:
        self.factor = 1.0

    def is_starved(self) -> bool:
        """Return whether the process lags although the clients have slowed down a lot."""
        return self.factor > MAX_FACTOR / 2

    def observe(self, lag_s: float) -> None:
        change = 2.0 if lag_s > MAX_LAG_S else _RECOVERY
        self.factor = min(max(1.0, self.factor * change), MAX_FACTOR)

    async def measure_forever(self) -> None:
        clock = asyncio.get_running_loop().time
        while True:
            expected_at = clock() + TICK_S
            await asyncio.sleep(TICK_S)
            self.observe(clock() - expected_at)
