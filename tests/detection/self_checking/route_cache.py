"""A gateway caches its routes from a watch, while preview sites come and go."""

import asyncio
from contextlib import suppress

from common import BUG, PAUSE_S, attempts, patiently_async

from kvstore.client import AsyncClient, ClientError, Delete, Key, Put

PREFIX = "gateway/"
SERIAL = "gateway/serial"
CHANGES = 20


async def deploy():
    async with AsyncClient() as etcd:
        for number in range(CHANGES):
            change = [
                Put(f"gateway/pr-{number + 3}.preview.example.com", f"10.0.4.{number}"),
                Delete(f"gateway/pr-{number}.preview.example.com"),
                Put(SERIAL, str(number + 1)),
            ]
            await patiently_async(etcd.txn, Key(SERIAL).version == number, then=change)
            await asyncio.sleep(0.35)


async def load(etcd):
    response = await patiently_async(etcd.get, PREFIX, prefix=True)
    return {kv.key.decode(): kv.value.decode() for kv in response.kvs}, response.header.revision


async def follow(etcd):
    """Return the cache once it has the last change."""
    cache = {}
    for _ in attempts():
        routes, revision = await load(etcd)
        if not BUG:
            cache.clear()
        cache.update(routes)
        if cache.get(SERIAL) == str(CHANGES):
            break
        with suppress(ClientError):
            async with etcd.events(PREFIX, prefix=True, start_revision=revision + 1) as events:
                async for event in events:
                    if event.deleted:
                        cache.pop(event.key, None)
                    else:
                        cache[event.key] = event.value
                    if event.last_in_revision and cache.get(SERIAL) == str(CHANGES):
                        return cache
        await asyncio.sleep(PAUSE_S)
    return cache


async def main():
    async with AsyncClient() as etcd, asyncio.timeout(600):
        cache, _ = await asyncio.gather(follow(etcd), deploy())
        routes, _ = await load(etcd)
        assert cache == routes, f"the cache has stale routes: {sorted(cache.keys() - routes)}"


asyncio.run(main())
