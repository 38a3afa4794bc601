"""An indexer reads documents, uploads its shards in parallel, and publishes a manifest."""

import asyncio
import json

from common import BUG, patiently_async

from kvstore.client import AsyncClient

LANGUAGES = ["de", "en", "fr"]
DOCUMENTS = 18


async def upload(etcd, shards):
    if BUG:
        uploads = [etcd.put(key, json.dumps(words)) for key, words in shards.items()]
        await asyncio.gather(*uploads, return_exceptions=True)
    else:
        await asyncio.gather(
            *(patiently_async(etcd.put, key, json.dumps(words)) for key, words in shards.items())
        )


async def main():
    async with AsyncClient() as etcd:
        shards = {}
        for number in range(DOCUMENTS):
            await patiently_async(etcd.put, f"search::doc::{number}", f"word{number}")
            await asyncio.sleep(0.35)
            word = await patiently_async(etcd.value, f"search::doc::{number}")
            language = LANGUAGES[number % len(LANGUAGES)]
            shards.setdefault(f"search::shard::{language}", []).append(word)
        await upload(etcd, shards)
        await patiently_async(etcd.json.put, "search::manifest", sorted(shards))

        for key in await patiently_async(etcd.json.value, "search::manifest"):
            assert await patiently_async(etcd.value, key), f"the manifest names a lost shard: {key}"


asyncio.run(main())
