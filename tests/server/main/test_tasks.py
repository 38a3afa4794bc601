"""The background tasks of a member."""

import asyncio
import gc
import inspect

from kvstore.server.main.background import Tasks


def test_work_that_is_cancelled_before_it_begins_is_closed():
    work, errors = asyncio.sleep(0), []

    async def stop_at_once():
        tasks = Tasks(errors.append)
        tasks.spawn(work)
        await tasks.cancel()

    asyncio.run(stop_at_once())
    gc.collect()
    assert (inspect.getcoroutinestate(work), errors) == (inspect.CORO_CLOSED, [])
