"""Three nodes start. The first to claim the founder's role lays out the hash ring."""

import asyncio

from common import BUG, patiently_async

from kvstore.client import AsyncClient

NODES = ["ash", "birch", "cedar"]


async def run_node(name, starts_after_s):
    await asyncio.sleep(starts_after_s)
    async with AsyncClient() as etcd:
        is_founder = await patiently_async(etcd.compare_and_swap, "founder", None, name)
        if not BUG and not is_founder:
            is_founder = await patiently_async(etcd.value, "founder") == name
        if is_founder:
            await patiently_async(etcd.put, "ring", ",".join(NODES))
        await patiently_async(etcd.put, name, "joined")
        for _ in range(12):
            ring = await patiently_async(etcd.value, "ring")
            print(name, "serves" if ring else "waits", flush=True)
            await asyncio.sleep(0.5)


async def main():
    await asyncio.gather(*(run_node(name, 0.4 * place) for place, name in enumerate(NODES)))
    async with AsyncClient() as etcd:
        assert await patiently_async(etcd.value, "ring"), "all nodes joined, but there is no ring"


asyncio.run(main())
