"""A rate limiter finds its tenants by polling, and starts a task to follow each tenant's quotas.
Its bug is that a task that died of a compaction or a failed read stays in the table of tasks, so
that tenant is never watched again.
"""

import asyncio
import random
import sys
from contextlib import suppress

from kvstore.client import AsyncClient, ClientError

TENANTS = ["northwind", "contoso", "fabrikam"]
limits: dict[str, str | None] = {}


async def follow(etcd, tenant):
    prefix = f"/ratelimit/quotas/{tenant}/"
    listing = await etcd.get(prefix, prefix=True)
    limits.update({kv.key.decode(): kv.value.decode() for kv in listing.kvs})
    start = listing.header.revision + 1
    async with etcd.events(prefix, prefix=True, start_revision=start) as events:
        async for event in events:
            limits[event.key] = event.value
            print(event.key, "=", event.value, flush=True)


async def reconcile(etcd):
    tasks = {}
    while True:
        with suppress(ClientError):
            listing = await etcd.get("/ratelimit/tenants/", prefix=True, keys_only=True)
            wanted = {kv.key.decode().rpartition("/")[2] for kv in listing.kvs}
            for tenant in wanted - tasks.keys():
                tasks[tenant] = asyncio.create_task(follow(etcd, tenant))
            for tenant in tasks.keys() - wanted:
                tasks.pop(tenant).cancel()
        await asyncio.sleep(2)


async def setup(etcd):
    for tenant in TENANTS:
        await etcd.put(f"/ratelimit/tenants/{tenant}", "active")
        await etcd.put(f"/ratelimit/quotas/{tenant}/search", "100")


async def load(etcd):
    while True:
        key = f"/ratelimit/quotas/{random.choice(TENANTS)}/{random.choice(['search', 'upload'])}"
        with suppress(ClientError):
            await etcd.put(key, str(random.randrange(50, 500, 50)))
        await asyncio.sleep(0.5)


async def main(mode="serve"):
    async with AsyncClient() as etcd:
        await {"serve": reconcile, "setup": setup, "load": load}[mode](etcd)


asyncio.run(main(*sys.argv[1:]))
