"""Watches all keys of the cluster, to aim faults and to fill the report."""

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

from kvstore.client import ClientError, RolledBack
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.recording.run import Change
from kvstore.pb.kv_pb2 import Event

RETRY_S: Final = 0.2


async def follow(cluster: Cluster, now: Callable[[], int], take: Callable[[Change], None]) -> None:
    """Call `take` with each event until cancelled. The watch bypasses the fault proxy."""
    endpoints = [cluster.members[number].own_endpoint for number in cluster.numbers]
    revision = 1
    async with cluster.async_client(endpoints=endpoints) as client:
        while True:
            try:
                async with aclosing(
                    client.watch(b"", prefix=True, start_revision=revision)
                ) as watch:
                    async for response in watch:
                        for event in response.events:
                            revision = event.kv.mod_revision + 1
                            take(Change.of(now(), event.kv, deleted=event.type != Event.PUT))
                        if response.compact_revision:  # the report will lack some events
                            revision = response.compact_revision
                            break  # or the client would log a warning
            except RolledBack:
                revision = 0
            except ClientError:
                pass
            await asyncio.sleep(RETRY_S)
