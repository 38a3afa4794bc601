"""The clients give way to the proxies on a starved machine, and only there."""

import asyncio
import time
from random import Random

from jepsen.rounds.throttle import MAX_LAG_S, Throttle


def test_a_blocked_event_loop_slows_the_clients_until_it_is_punctual_again():
    throttle = Throttle()

    async def starve():
        measuring = asyncio.create_task(throttle.measure_forever())
        for _ in range(50):
            await asyncio.sleep(0.001)
            if throttle.is_starved():
                break
            time.sleep(0.3)  # noqa: ASYNC251 - it must block the loop
        measuring.cancel()

    asyncio.run(starve())
    assert throttle.is_starved()
    for _ in range(60):
        throttle.observe(0.0)
    assert throttle.factor == 1


def test_a_rare_pause_costs_little_load_and_is_no_starvation():
    throttle, random, factors = Throttle(), Random(1), []
    for tick in range(1000):
        throttle.observe(1.0 if tick % 100 == 0 else random.uniform(0.0, MAX_LAG_S))
        assert not throttle.is_starved()
        factors.append(throttle.factor)
    assert sum(factors) / len(factors) < 1.1
