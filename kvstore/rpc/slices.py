"""Run long reads of the store in slices, so that the event loop can do other work in between.

A snapshot that is installed between two slices replaces the data being read. Reads fail then;
searches start over, because they send nothing before they end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing
from typing import TypeVar

from kvstore.errors import LEADER_CHANGED, EtcdError
from kvstore.front.calls import Call
from kvstore.mvcc.steps import Steps
from kvstore.rpc.core import Core

Result = TypeVar("Result")

OWN = "this member"
"""Stands for the client of hashes, and of the searches for locks and elections."""


async def run(core: Core, steps: Steps[Result]) -> Result:
    """Run a read to its end.

    Raises:
        EtcdError: the read's own error, LEADER_CHANGED, REQUEST_TOO_MANY_REQUESTS.
    """
    if core.long_reads.crowded(OWN):  # hundreds of first slices in one turn would take seconds
        return await run_on(core, steps, core.installs)
    try:
        next(steps)
    except StopIteration as end:
        result: Result = end.value
        return result
    return await run_on(core, steps, core.installs)


async def run_for(core: Core, steps: Steps[Result], call: Call) -> Result:
    """Run a client's read to its end, in turn with those of others. Raises as `run` does."""
    begun: asyncio.Future[tuple[Result] | None] = core.loop.create_future()

    def first_slice() -> None:
        if begun.done():  # its client has left
            return
        try:
            begun.set_result(None if core.long_reads.crowded(call.client) else next(steps))
        except StopIteration as end:
            begun.set_result((end.value,))
        except Exception as failure:
            begun.set_exception(failure)

    installs = core.installs
    with closing(steps):
        core.new_reads.begin(call, first_slice)
        complete = await begun
        return complete[0] if complete else await run_on(core, steps, installs, call)


async def run_on(
    core: Core, steps: Steps[Result], installs: int, call: Call | None = None
) -> Result:
    """Run the remaining slices of a read, each in its turn. Raises as `run` does.

    Args:
        installs: `Core.installs` before the first slice.
    """
    client, request_bytes = (OWN, 0) if call is None else (call.client, len(call.body))
    try:
        async with core.long_reads.place(client, request_bytes):
            while True:
                await core.long_reads.turn()
                if core.installs != installs:
                    raise EtcdError(LEADER_CHANGED)
                try:
                    next(steps)
                except StopIteration as end:
                    result: Result = end.value
                    return result
    finally:
        # Unpin the revision now. A traceback may keep this frame until the next garbage collection,
        # and compaction would wait for it.
        steps.close()


async def search(core: Core, begin: Callable[[], Steps[Result]]) -> Result:
    """Run a search to its end. Start over if a snapshot is installed meanwhile."""
    while True:
        installs = core.installs
        try:
            return await run(core, begin())
        except EtcdError:
            if core.installs == installs:
                raise
