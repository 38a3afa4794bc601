"""A transcoder serves live broadcasts, each with a leased on-air key and a watch on its settings.
A live feed cannot be resumed, so an etcd error ends that broadcast for good and it is marked as
aborted, while the others go on.
"""

import asyncio
import random
import sys
from contextlib import suppress

from kvstore.client import AsyncClient, ClientError, Key, Put

CHANNELS = ["main-stage", "court-2", "press-room"]


async def transcode(etcd, channel):
    settings = f"live/settings/{channel}"
    async with etcd.lease(ttl=6) as lease:
        await etcd.put(f"live/on-air/{channel}", f"rtmp://encoder-4/{channel}", lease=lease)
        start = await etcd.get(settings)
        print(channel, "starts with", [kv.value for kv in start.kvs], flush=True)
        async with etcd.events(settings, start_revision=start.header.revision + 1) as changes:
            while not lease.lost.is_set():
                if change := await changes.poll(0.5):
                    print(channel, "switches to", change.value, flush=True)


async def broadcast(etcd, channel):
    try:
        await transcode(etcd, channel)
    except ClientError as error:
        print(channel, "broke off:", error, flush=True)
    state = f"live/broadcasts/{channel}"
    while True:
        with suppress(ClientError):
            await etcd.txn(Key(state).value == "booked", then=Put(state, "aborted"))
            return
        await asyncio.sleep(1)


async def serve(etcd):
    tasks = {}
    while True:
        with suppress(ClientError):
            for kv in (await etcd.get("live/broadcasts/", prefix=True)).kvs:
                channel = kv.key.decode().rpartition("/")[2]
                if kv.value == b"booked" and channel not in tasks:
                    tasks[channel] = asyncio.create_task(broadcast(etcd, channel))
        await asyncio.sleep(2)


async def main(mode="serve"):
    async with AsyncClient() as etcd:
        if mode == "setup":
            for channel in CHANNELS:
                await etcd.put(f"live/settings/{channel}", "bitrate=4500")
                await etcd.put(f"live/broadcasts/{channel}", "booked")
        elif mode == "load":
            while True:
                with suppress(ClientError):
                    bitrate = f"bitrate={random.randrange(2000, 8000, 500)}"
                    await etcd.put(f"live/settings/{random.choice(CHANNELS)}", bitrate)
                await asyncio.sleep(0.7)
        else:
            await serve(etcd)


asyncio.run(main(*sys.argv[1:]))
