"""For each check: a service that makes its mistake or not, and the fault that exposes it."""

import asyncio
import contextlib
import itertools

from kvstore.client import AsyncClient, ClientError, Compacted, Key, Put


async def forever(step, pause_s=0.3):
    for number in itertools.count():
        with contextlib.suppress(ClientError):
            await step(number)
        await asyncio.sleep(pause_s)


async def serve(service, backoff_s):
    async with AsyncClient(timeout_s=2) as etcd:
        await service(etcd, backoff_s)


async def until_lost(etcd, key, **fields):
    with contextlib.suppress(ClientError):
        async with etcd.events(key, **fields) as events:
            async for _ in events:
                pass


async def producer():
    async with AsyncClient(timeout_s=2) as etcd:
        await forever(lambda number: etcd.put(f"jobs/{number}", "new"))


async def follower(after_compaction="list", first="list"):
    async with AsyncClient(timeout_s=2) as etcd:
        for how in itertools.chain([first], itertools.repeat(after_compaction)):
            if how == "give up":
                await asyncio.Event().wait()
            start = 0
            if how != "from now":
                fields = {"count": {"count_only": True}, "peek": {"limit": 1}}.get(how, {})
                start = (await etcd.get("jobs/", prefix=True, **fields)).header.revision + 1
            if how == "list, then from now":
                start = 0
                await asyncio.sleep(1)
            with contextlib.suppress(Compacted):
                async for _ in await etcd.events("jobs/", prefix=True, start_revision=start):
                    pass


async def reloader(retries):
    """It watches from "now", and then reads."""
    async with AsyncClient(timeout_s=2) as etcd:
        while True:
            with contextlib.suppress(Compacted):
                async with etcd.events("rate") as events:
                    while True:
                        try:
                            await etcd.value("rate")
                        except ClientError:
                            await asyncio.sleep(1)
                            if retries:
                                continue
                        break
                    async for _ in events:
                        pass


async def locker(retries):
    """A lock of its own making, with a lease for each attempt."""

    async def work(_):
        lease = await etcd.lease(3)
        if (await etcd.txn(Key("job").missing, then=Put("job", "", lease=lease))).succeeded:
            await asyncio.sleep(0.3)
            while retries:
                with contextlib.suppress(ClientError):
                    await etcd.delete("job")
                    break
                await asyncio.sleep(0.2)
            else:
                await etcd.delete("job")
        await lease.revoke()

    async with AsyncClient(timeout_s=1) as etcd:
        await forever(work)


async def registrant(again):
    async with AsyncClient(timeout_s=2) as etcd:
        while True:
            lease = await etcd.lease(3)
            await etcd.put("services/web", "up", lease=lease)
            while not (again and lease.lost):
                await etcd.get("config")
                await asyncio.sleep(0.5)


async def reporter(new_lease):
    async def report(number):
        nonlocal lease
        if new_lease and lease.lost:
            lease = await etcd.lease(3)
        await etcd.put("status", str(number), lease=lease)

    async with AsyncClient(timeout_s=2) as etcd:
        lease = await etcd.lease(3)
        await forever(report)


async def holder(fenced, work_s=0):
    async def work(number):
        async with etcd.lock("billing", ttl=3) as lock:
            await asyncio.sleep(work_s)
            await (lock if fenced else etcd).put(f"invoices/{number}", "issued")

    async with AsyncClient(timeout_s=30) as etcd:
        await forever(work)


async def compacted(sim, **how):
    sim.spawn("producer", producer)
    sim.spawn("cache", follower, **how)
    await asyncio.sleep(5)
    with sim.silence_watch():
        await asyncio.sleep(1)
        sim.compact_watch()


async def failed_reload(sim, wrong):
    sim.spawn("web", reloader, retries=not wrong)
    await asyncio.sleep(3)
    with sim.fail("corrupt", method="Range"):
        sim.compact_watch()
        await asyncio.sleep(3)


async def failed_release(sim, wrong):
    for name in ("w1", "w2"):
        sim.spawn(name, locker, retries=not wrong)
    await asyncio.sleep(1)
    with sim.fail_release(prefix="job"):
        await asyncio.sleep(3)


async def reader():
    """It looks up all keys, so it misses any registration that is lost."""
    async with AsyncClient(timeout_s=2) as etcd:
        await forever(lambda _: etcd.get("", prefix=True), 3)


async def unregistered(sim, wrong):
    sim.spawn("reader", reader)
    await expired(sim, registrant, not wrong)


async def expired(sim, service, right):
    sim.spawn("web", service, right)
    await asyncio.sleep(2)
    sim.expire_lease()


async def slow_holder(sim, wrong):
    for name in ("w1", "w2"):
        sim.spawn(name, holder, fenced=not wrong, work_s=5)
    await asyncio.sleep(16)
    sim.expire_lease()


async def paused_holder(sim, wrong):
    for name in ("w1", "w2"):
        sim.spawn(name, holder, fenced=not wrong)
    await asyncio.sleep(2)
    await sim.chaos(seconds=2, faults=["pause-holder"])


SCENARIOS = {
    "watch-abandoned": lambda sim, wrong: compacted(
        sim, after_compaction="give up" if wrong else "list"
    ),
    "watch-gap": lambda sim, wrong: compacted(
        sim, after_compaction="from now" if wrong else "list"
    ),
    "list-watch-gap": lambda sim, wrong: compacted(
        sim, first="list, then from now" if wrong else "list"
    ),
    "read-abandoned": failed_reload,
    "lock-kept": failed_release,
    "key-not-restored": unregistered,
    "no-recovery": lambda sim, wrong: expired(sim, reporter, not wrong),
    "write-without-lock": slow_holder,
}
