"""A program for each guarantee, with its check. They run in simulation and on real servers.

``python -m tests.client.recipes.programs work|check NAME...`` is for ``kvstore chaos``.
"""

import asyncio
import contextlib
import os
import sys

from kvstore.client import AsyncClient, ClientError, Get, Put

PREFIX = "app/"
TTL = 3
COPIES = ("1", "2", "3")
SETTLE_S = 40


async def persistently(step, pause_s=0.3):
    """Call a function until it raises no ClientError."""
    while True:
        with contextlib.suppress(ClientError):
            return await step()
        await asyncio.sleep(pause_s)


async def eventually(condition, what):
    for _ in range(2 * SETTLE_S):
        if await persistently(condition):
            return
        await asyncio.sleep(0.5)
    raise AssertionError(f"it never happened that {what}")


async def queue(etcd, me):
    """All copies put the same jobs, and a job writes its result."""
    jobs = etcd.json.queue("work", ttl=TTL)

    async def work():
        async with jobs.claim() as job:
            await asyncio.sleep(1.5)
            await job.complete(then=Put(f"done/{job.payload['n']}"))

    async def produce():
        for n in range(10):
            await persistently(lambda n=n: jobs.put({"n": n}, id=str(n)))
            await asyncio.sleep(1)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(produce())
        while True:
            await persistently(work)


async def check_queue(etcd):
    """Each job is done exactly once."""

    async def finished():
        done = (await etcd.get("done/", prefix=True)).kvs
        assert [pair.key for pair in done if pair.version > 1] == [], "jobs were done twice"
        return len(done) == 10 and not await etcd.queue("work").count()

    await eventually(finished, "all jobs were done")


async def semaphore(etcd, me):
    """A holder marks its presence, and counts the others."""

    async def hold():
        async with etcd.semaphore("places", 2, ttl=TTL) as permit:
            enter = Put(f"inside/{permit.revision}", lease=permit.lease)
            count = Get("inside/", prefix=True, count_only=True)
            inside = (await permit.txn(then=[enter, count, Put(f"turns/{me}")])).results[1]
            assert inside <= 2, f"{inside} hold it"
            await asyncio.sleep(1)

    while True:
        await persistently(hold)


async def check_semaphore(etcd):
    """Nobody starves."""
    await _everybody_writes(etcd, "turns/")


async def _everybody_writes(etcd, prefix):
    now = (await persistently(lambda: etcd.get(prefix))).header.revision

    async def written():
        return len((await etcd.get(prefix, prefix=True, min_mod_revision=now)).kvs) == len(COPIES)

    await eventually(written, f"every copy wrote to {prefix}")


async def barrier(etcd, me):
    """The copies go in step, and never pass a barrier that needs one more than there are."""

    async def in_step():
        while True:
            await persistently(lambda: etcd.barrier("step", len(COPIES), party=me, ttl=TTL))
            await persistently(lambda: etcd.put(f"steps/{me}"))
            await asyncio.sleep(2)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(in_step())
        await persistently(lambda: etcd.barrier("never", len(COPIES) + 1, party=me, ttl=TTL))
        raise AssertionError("too few parties have passed")


async def check_barrier(etcd):
    await _everybody_writes(etcd, "steps/")


async def register(etcd, me):
    async with await persistently(lambda: etcd.register(f"members/{me}", "here", ttl=TTL)):
        await asyncio.Event().wait()


async def check_register(etcd):
    """The keys are there, and stay."""

    async def present():
        for _ in range(2):
            if (await etcd.get("members/", prefix=True)).count < len(COPIES):
                return False
            await asyncio.sleep(TTL + 1)
        return True

    await eventually(present, "all copies were registered")


async def values(etcd, me):
    """Each copy adds to one list, and reports how much of it a mirror shows."""
    async with await persistently(lambda: etcd.json.mirror("shared/")) as mirror:
        await persistently(lambda: etcd.json.put(f"brief/{me}", True, ttl=TTL))
        for n in range(5):

            def add(items, n=n):
                return sorted({*items, f"{me}.{n}"})

            await persistently(lambda: etcd.json.update("shared/list", add, default=[]))
            await asyncio.sleep(2)
        await mirror.wait_for(lambda: len(mirror.get("shared/list", ())) == 5 * len(COPIES))
    while True:
        await persistently(lambda: etcd.put(f"complete/{me}"))
        await asyncio.sleep(2)


async def check_values(etcd):
    """No update is lost, the mirrors follow, and keys with a TTL go."""
    await _everybody_writes(etcd, "complete/")

    async def expired():
        return not (await etcd.get("brief/", prefix=True)).count

    await eventually(expired, "the keys with a TTL expired")


NAMES = ("queue", "semaphore", "barrier", "register", "values")


async def work(me, *names):
    async with AsyncClient(timeout_s=2) as etcd:
        await asyncio.gather(*(globals()[name](etcd.namespace(PREFIX), me) for name in names))


async def check(etcd, *names):
    for name in names:
        await globals()[f"check_{name}"](etcd.namespace(PREFIX))
    keys = [pair.key for pair in (await persistently(lambda: etcd.get("", prefix=True))).kvs]
    assert [key for key in keys if not key.startswith(PREFIX.encode())] == []


async def under_chaos(sim, name):
    for me in COPIES:
        sim.spawn(f"copy {me}", work, me, name)
    await sim.chaos(seconds=10)
    await check(sim.async_client(), name)


async def _main(verb, *names):
    if verb == "work":
        return await work(os.environ["KVSTORE_COPY"], *names)
    async with AsyncClient() as etcd:
        return await check(etcd, *names)


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
