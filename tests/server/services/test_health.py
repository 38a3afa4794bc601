"""The health service tells a watcher of changes only."""

import asyncio
from itertools import pairwise

from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.pb.health_pb2 import HealthCheckRequest, HealthCheckResponse
from kvstore.server.services.health import HealthService


@given(st.lists(st.lists(st.booleans(), min_size=1)))
@example([[False, True]])
def test_each_response_differs_from_the_last_and_the_newest_is_current(bursts):
    """HTP-07: also if the state changes several times before the watcher runs."""
    service, seen = HealthService(), []

    async def requests():
        yield HealthCheckRequest()

    async def send(messages):
        seen.extend(HealthCheckResponse.FromString(message).status for message in messages)

    async def run():
        watcher = asyncio.create_task(service.watch(None, requests(), send))
        for burst in [[True], *bursts]:
            for serving in burst:
                service.set_serving(serving)
            await asyncio.sleep(0)
            assert (seen[-1] == HealthCheckResponse.SERVING) == burst[-1]
        watcher.cancel()

    asyncio.run(run())
    assert all(earlier != later for earlier, later in pairwise(seen))
